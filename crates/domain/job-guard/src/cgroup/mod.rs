//! Manages an attempt's control groups, which limit all of its processes together and can kill them in one step. Where
//! this user cannot create groups, an rlimit bounds the processes and the guard samples the memory.
//!
//! Supports cgroup v1 and v2, also on the same host.

mod delegation;
mod hierarchy;

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub use self::delegation::{disable_controllers, enable_controllers};
pub use self::hierarchy::ceilings;
use self::hierarchy::{Hierarchy, Version, own_hierarchies};
use super::spec::{Limits, Usage};

/// The period of a CPU quota in microseconds, which is the kernel's default.
const CPU_PERIOD_US: u64 = 100_000;
/// Name prefix of the groups that guards create.
const PREFIX: &str = "metastore-job-";
/// How long removal is retried: a group stays busy for a moment after its last process is killed.
const REMOVE_WITHIN: Duration = Duration::from_secs(1);
/// A group younger than this may be about to be used, and is not swept.
const MIN_SWEEP_AGE: Duration = Duration::from_secs(60);
/// Delay between two attempts to remove a group.
const REMOVE_PAUSE: Duration = Duration::from_millis(5);

/// The control groups of one attempt. Empty if none can be created.
#[derive(Debug, Default)]
pub struct Group {
    directories: Vec<PathBuf>,
    /// The hierarchies that limit the memory and the CPU time.
    memory_by: Option<Version>,
    cpu_by: Option<Version>,
    /// The v2 group, which a process can be cloned into.
    unified: Option<PathBuf>,
    /// The limits that these groups enforce.
    limited: Limited,
    /// The files of the v2 group that have a limit, with their values.
    written: Vec<(&'static str, String)>,
    /// The memory limit of the v2 group, until its accounting has been reset.
    memory_bytes: Option<u64>,
}

/// The limits that a control group enforces, and that therefore need no rlimit or sampling.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limited {
    /// Memory of all processes together.
    pub memory: bool,
    /// Number of processes and threads.
    pub processes: bool,
}

impl Group {
    /// Creates the groups that `limits` needs. The v2 group is created even without limits, because it can be killed in
    /// one step.
    pub fn make(name: &str, limits: Limits) -> Self {
        Self::with_cpus(name, limits, None)
    }

    /// Like [`Self::make`], with a limit in thousandths of a CPU.
    pub(super) fn with_cpus(name: &str, limits: Limits, cpu_millis: Option<u64>) -> Self {
        Self::make_in(&own_hierarchies(), name, limits, cpu_millis)
    }

    fn make_in(all: &[Hierarchy], name: &str, limits: Limits, cpu_millis: Option<u64>) -> Self {
        let mut group = Self::default();
        let memory = limits.memory_bytes.map(|bytes| bytes.to_string());
        // One more for init, which is in the group but is not part of the program.
        let processes = limits.processes.map(|processes| processes.saturating_add(1).to_string());
        let quota = cpu_millis.map(|millis| (millis.saturating_mul(CPU_PERIOD_US) / 1000).to_string());
        for &Hierarchy { version, ref directory } in all {
            let is_needed = match version {
                Version::Memory1 => memory.is_some(),
                Version::Pids1 => processes.is_some(),
                Version::Cpu1 => quota.is_some(),
                Version::Two => true,
            };
            let directory = directory.join(format!("{PREFIX}{name}"));
            if !is_needed || fs::create_dir(&directory).is_err() {
                continue;
            }
            let mut set = |file, value: Option<&str>| {
                let value = value.filter(|it| fs::write(directory.join(file), it).is_ok());
                group
                    .written
                    .extend(value.filter(|_| version == Version::Two).map(|it| (file, it.to_owned())));
                value.is_some()
            };
            let (memory, processes, quota) = (memory.as_deref(), processes.as_deref(), quota.as_deref());
            let [has_memory, has_processes, has_cpu] = match version {
                Version::Memory1 => [set("memory.limit_in_bytes", memory), false, false],
                Version::Pids1 => [false, set("pids.max", processes), false],
                Version::Cpu1 => [false, false, set("cpu.cfs_quota_us", quota)],
                Version::Two => {
                    [set("memory.max", memory), set("pids.max", processes), set("cpu.max", quota)]
                }
            };
            // Swap would let the job outgrow its limit. The files are missing if the kernel does not account for it.
            if has_memory && version == Version::Two {
                set("memory.swap.max", Some("0"));
                set("memory.oom.group", Some("1"));
            } else if has_memory {
                set("memory.memsw.limit_in_bytes", memory);
            }
            if version == Version::Two {
                group.unified = Some(directory.clone());
                group.memory_bytes = limits.memory_bytes.filter(|_| has_memory);
            } else if !(has_memory || has_processes || has_cpu) {
                let _ = fs::remove_dir(&directory);
                continue;
            }
            group.limited.memory |= has_memory;
            group.limited.processes |= has_processes;
            group.memory_by = has_memory.then_some(version).or(group.memory_by);
            group.cpu_by = has_cpu.then_some(version).or(group.cpu_by);
            group.directories.push(directory);
        }
        group
    }

    /// Sets the limits again if [`disable_controllers`] has removed them. The group then no longer counts the memory
    /// that the job had before, so this returns the memory limit, once, for the caller to enforce by sampling.
    pub(super) fn restore_limits(&mut self) -> Option<u64> {
        let (directory, (first, _)) = self.unified.as_ref().zip(self.written.first())?;
        if fs::read_to_string(directory.join(first)).is_ok_and(|limit| !limit.starts_with("max")) {
            return None;
        }
        for (file, value) in &self.written {
            // The files are missing until the node has enabled the controllers again.
            let _ = fs::write(directory.join(file), value);
        }
        self.memory_bytes.take()
    }

    /// Opens the v2 group, if there is one, for use with `CLONE_INTO_CGROUP`.
    pub(crate) fn door(&self) -> Option<OwnedFd> {
        self.unified.as_ref().and_then(|directory| fs::File::open(directory).ok()).map(OwnedFd::from)
    }

    /// Moves the calling process, which must have one thread, and so its future children, into the groups. `is_inside` means that it was cloned
    /// into the v2 group. Returns the limits that the groups enforce.
    ///
    /// # Errors
    /// Returns the kernel's error. The process may have joined some of the groups.
    pub fn join(&self, is_inside: bool) -> io::Result<Limited> {
        for directory in &self.directories {
            match self.unified.as_ref() == Some(directory) {
                true if is_inside => {}
                true => fs::write(directory.join("cgroup.procs"), "0")?,
                // Moving a whole process takes a global lock for many milliseconds. Init has one thread.
                false => fs::write(directory.join("tasks"), "0")?,
            }
        }
        Ok(self.limited)
    }

    /// Returns true if the kernel killed a member because the group reached its limit. `oom_kill` alone also counts the
    /// kills of a host that has run out of memory.
    pub(super) fn had_oom_kill(&self) -> bool {
        let has_counted = |files: &[&str], label: &str| {
            let paths = self.directories.iter().flat_map(|at| files.iter().map(|file| at.join(file)));
            let is_counted = |line: &str| line.strip_prefix(label).is_some_and(|count| count != "0");
            paths.filter_map(|path| fs::read_to_string(path).ok()).any(|text| text.lines().any(is_counted))
        };
        // Recent kernels do not count the failures of v1's limit on memory and swap, so the peak must show those.
        let peaked = self.directories.iter().any(|at| {
            let bytes = |file| fs::read_to_string(at.join(file)).ok()?.trim().parse::<u64>().ok();
            let found = bytes("memory.memsw.max_usage_in_bytes").zip(bytes("memory.memsw.limit_in_bytes"));
            found.is_some_and(|(peak, limit)| peak >= limit - limit / 100)
        });
        let reached_limit = peaked
            || has_counted(&["memory.events"], "oom ")
            || has_counted(&["memory.failcnt", "memory.memsw.failcnt"], "");
        reached_limit && has_counted(&["memory.events", "memory.oom_control"], "oom_kill ")
    }

    /// Returns what the members have used, as far as the groups account for it.
    pub(super) fn usage(&self) -> Usage {
        let read = |file: &str, label: &str| {
            let texts = self.directories.iter().filter_map(|at| fs::read_to_string(at.join(file)).ok());
            let number =
                |text: String| text.lines().find_map(|line| line.strip_prefix(label)?.parse::<u64>().ok());
            // A group that init could not join has used nothing.
            texts.filter_map(number).find(|number| *number > 0)
        };
        Usage {
            peak_memory_bytes: read("memory.peak", "").or_else(|| read("memory.max_usage_in_bytes", "")),
            cpu_time_ms: read("cpu.stat", "usage_usec ").map(|micros| micros / 1000),
        }
    }

    /// Kills all members atomically, including those being forked. Does nothing if the kernel lacks `cgroup.kill`.
    pub fn kill(&self) {
        for directory in &self.directories {
            let _ = fs::write(directory.join("cgroup.kill"), "1");
        }
    }
}

/// Removes the groups, waiting briefly for them to become empty.
impl Drop for Group {
    fn drop(&mut self) {
        let until = Instant::now() + REMOVE_WITHIN;
        for directory in &self.directories {
            while fs::remove_dir(directory).is_err() && directory.exists() && Instant::now() < until {
                std::thread::sleep(REMOVE_PAUSE);
            }
        }
    }
}

/// Finds out how the limits on memory and on CPUs are enforced, by creating a group with limits.
pub fn enforcement() -> (String, String) {
    let limits = Limits { memory_bytes: Some(1 << 30), ..Limits::default() };
    let group = Group::with_cpus(&format!("probe-{:016x}", rand::random::<u64>()), limits, Some(10));
    let name = |version: Option<Version>, otherwise: &str| match version {
        Some(Version::Two) => "cgroup-v2".to_owned(),
        Some(Version::Memory1 | Version::Pids1 | Version::Cpu1) => "cgroup-v1".to_owned(),
        None => otherwise.to_owned(),
    };
    (name(group.memory_by, "sampling"), name(group.cpu_by, "none"))
}

/// Removes the groups that killed guards left behind. The kernel rejects the removal of a group that has processes. A
/// young group is skipped: the guard of another node on this host may be about to use it.
pub fn sweep() {
    let is_young = |entry: &fs::DirEntry| {
        let made = entry.metadata().and_then(|data| data.modified());
        made.is_ok_and(|made| made.elapsed().unwrap_or_default() < MIN_SWEEP_AGE)
    };
    for Hierarchy { directory, .. } in own_hierarchies() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) && !is_young(&entry) {
                let _ = fs::remove_dir(entry.path());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_by_the_host_is_not_blamed_on_the_limit() {
        for (file, text, peak, is_blamed) in [
            ("memory.events", "max 0\noom 0\noom_kill 1\n", "", false),
            ("memory.events", "max 9\noom 1\noom_kill 1\n", "", true),
            ("memory.oom_control", "under_oom 0\noom_kill 1\n", "4096\n", false),
            ("memory.oom_control", "under_oom 0\noom_kill 1\n", "8192\n", true),
            ("memory.oom_control", "under_oom 0\noom_kill 0\n", "8192\n", false),
        ] {
            let scratch = tempfile::tempdir().unwrap();
            fs::write(scratch.path().join(file), text).unwrap();
            fs::write(scratch.path().join("memory.memsw.limit_in_bytes"), "8192\n").unwrap();
            fs::write(scratch.path().join("memory.memsw.max_usage_in_bytes"), peak).unwrap();
            let mut group = Group::default();
            group.directories.push(scratch.path().into());
            assert_eq!(group.had_oom_kill(), is_blamed, "{text}");
            group.directories.clear();
        }
    }

    #[test]
    fn what_cannot_be_made_limits_nothing() {
        let at = |version, directory: &str| Hierarchy { version, directory: directory.into() };
        let nowhere = [at(Version::Pids1, "/proc/self/nowhere"), at(Version::Two, "/nowhere")];
        let limits = Limits { processes: Some(5), ..Limits::default() };
        let group = Group::make_in(&nowhere, "j", limits, None);
        assert_eq!((group.directories.len(), group.join(false).unwrap()), (0, Limited::default()));
    }

    #[test]
    fn a_limit_that_is_taken_is_told_and_a_group_that_limits_nothing_is_given_back() {
        // Directories stand in for the kernel's: a file can be written in any of them.
        let scratch = tempfile::tempdir().unwrap();
        let dir = |name: &str| {
            let path = scratch.path().join(name);
            fs::create_dir(&path).unwrap();
            path
        };
        let all = [
            Hierarchy { version: Version::Pids1, directory: dir("pids") },
            Hierarchy { version: Version::Memory1, directory: dir("memory") },
        ];
        let group = Group::make_in(&all, "j1", Limits { processes: Some(5), ..Limits::default() }, None);
        assert_eq!(group.limited, Limited { memory: false, processes: true });
        let made = scratch.path().join("pids/metastore-job-j1");
        assert_eq!(group.directories, std::slice::from_ref(&made));
        assert_eq!(fs::read_to_string(made.join("pids.max")).unwrap(), "6", "init is a member too");
        assert_eq!(fs::read_dir(scratch.path().join("memory")).unwrap().count(), 0);
        // The kernel's files go with their directory, these do not.
        fs::remove_file(made.join("pids.max")).unwrap();
        drop(group);
        assert!(!made.exists(), "given back");
    }
}
