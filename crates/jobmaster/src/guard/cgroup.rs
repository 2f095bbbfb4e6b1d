//! Manages an attempt's control groups, which limit all of its processes together and can kill them in one step. Where
//! this user cannot create groups, an rlimit bounds the processes and the guard samples the memory.
//!
//! Supports cgroup v1 and v2, also on the same host. A group is created below that of the JobMaster process. In v2 it
//! is created next to it if that group is named `metastore`, because a group that has processes cannot limit its
//! children (systemd: `Delegate=yes`, `DelegateSubgroup=metastore`).

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::spec::Limits;

/// The subgroup in which the systemd units run the process itself.
const OWN_SUBGROUP: &str = "metastore";
/// Name prefix of the groups that guards create.
const PREFIX: &str = "metastore-job-";
/// How long removal is retried: a group stays busy for a moment after its last process is killed.
const REMOVE_WITHIN: Duration = Duration::from_secs(1);
/// A group younger than this may be about to be used, and is not swept.
const MIN_SWEEP_AGE: Duration = Duration::from_secs(60);
/// Delay between two attempts to remove a group.
const REMOVE_PAUSE: Duration = Duration::from_millis(5);

/// A cgroup hierarchy, and the directory in it where this process may create groups.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Hierarchy {
    version: Version,
    directory: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    /// The v1 memory controller.
    Memory1,
    /// The v1 pids controller.
    Pids1,
    /// The v2 hierarchy, with the delegated controllers and `cgroup.kill`.
    Two,
}

impl Version {
    fn memory_file(self) -> Option<&'static str> {
        match self {
            Self::Memory1 => Some("memory.limit_in_bytes"),
            Self::Two => Some("memory.max"),
            Self::Pids1 => None,
        }
    }

    fn processes_file(self) -> Option<&'static str> {
        match self {
            Self::Pids1 | Self::Two => Some("pids.max"),
            Self::Memory1 => None,
        }
    }
}

/// The control groups of one attempt. Empty if none can be created.
#[derive(Debug, Default)]
pub struct Group {
    directories: Vec<PathBuf>,
    /// The v2 group, which a process can be cloned into.
    unified: Option<PathBuf>,
    /// The limits that these groups enforce.
    limited: Limited,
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
        Self::make_in(&own_hierarchies(), name, limits)
    }

    fn make_in(all: &[Hierarchy], name: &str, limits: Limits) -> Self {
        let mut group = Self::default();
        for Hierarchy { version, directory } in all {
            let is_needed = match version {
                Version::Memory1 => limits.memory_bytes.is_some(),
                Version::Pids1 => limits.processes.is_some(),
                Version::Two => true,
            };
            let directory = directory.join(format!("{PREFIX}{name}"));
            if !is_needed || fs::create_dir(&directory).is_err() {
                continue;
            }
            // One more for init, which is in the group but is not part of the program.
            let processes = limits.processes.map(|processes| processes.saturating_add(1));
            let set = |file: Option<&str>, limit: Option<u64>| match (file, limit) {
                (Some(file), Some(limit)) => fs::write(directory.join(file), limit.to_string()).is_ok(),
                _ => false,
            };
            let memory = set(version.memory_file(), limits.memory_bytes);
            let processes = set(version.processes_file(), processes);
            if *version != Version::Two && !memory && !processes {
                let _ = fs::remove_dir(&directory);
                continue;
            }
            group.limited.memory |= memory;
            group.limited.processes |= processes;
            if *version == Version::Two {
                group.unified = Some(directory.clone());
            }
            group.directories.push(directory);
        }
        group
    }

    /// Opens the v2 group, if there is one, for use with `CLONE_INTO_CGROUP`.
    pub fn door(&self) -> Option<OwnedFd> {
        self.unified.as_ref().and_then(|directory| fs::File::open(directory).ok()).map(OwnedFd::from)
    }

    /// Moves the calling process, and so its future children, into the groups. `is_inside` means that it was cloned
    /// into the v2 group. Returns the limits that the groups enforce.
    ///
    /// # Errors
    /// Returns the kernel's error. The process may have joined some of the groups.
    pub fn join(&self, is_inside: bool) -> io::Result<Limited> {
        let is_outside = |directory: &&PathBuf| !is_inside || self.unified.as_ref() != Some(*directory);
        let mut outside = self.directories.iter().filter(is_outside);
        outside.try_for_each(|directory| fs::write(directory.join("cgroup.procs"), "0"))?;
        Ok(self.limited)
    }

    /// Returns true if the kernel killed a member because the group ran out of memory.
    pub(super) fn had_oom_kill(&self) -> bool {
        let is_kill = |line: &str| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0");
        let files =
            self.directories.iter().flat_map(|at| [at.join("memory.events"), at.join("memory.oom_control")]);
        files.filter_map(|file| fs::read_to_string(file).ok()).any(|text| text.lines().any(is_kill))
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

/// Removes the groups that killed guards left behind. The kernel rejects the removal of a group that has processes. A
/// young group is skipped: the guard of another JobMaster process on this host may be about to use it.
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

/// Returns the hierarchies in which this process may create groups.
fn own_hierarchies() -> Vec<Hierarchy> {
    let read = |file| fs::read_to_string(file).unwrap_or_default();
    hierarchies(&read("/proc/self/mountinfo"), &read("/proc/self/cgroup"))
}

/// Parses the contents of `/proc/self/mountinfo` and `/proc/self/cgroup`.
fn hierarchies(mounts: &str, own: &str) -> Vec<Hierarchy> {
    let own_path = |wanted: &str| {
        own.lines().find_map(|line| {
            let mut parts = line.splitn(3, ':').skip(1);
            let controllers = parts.next()?;
            controllers.split(',').any(|controller| controller == wanted).then(|| parts.next()).flatten()
        })
    };
    let mut found: Vec<Hierarchy> = Vec::new();
    for line in mounts.lines() {
        let Some((mount, file_system)) = line.split_once(" - ") else { continue };
        let mount: Vec<&str> = mount.split(' ').collect();
        let (Some(root), Some(point)) = (mount.get(3), mount.get(4)) else { continue };
        let file_system: Vec<&str> = file_system.split(' ').collect();
        let has =
            |controller| file_system.get(2).is_some_and(|all| all.split(',').any(|it| it == controller));
        let (version, own) = match file_system.first() {
            Some(&"cgroup2") => (Version::Two, own_path("")),
            Some(&"cgroup") if has("memory") => (Version::Memory1, own_path("memory")),
            Some(&"cgroup") if has("pids") => (Version::Pids1, own_path("pids")),
            _ => continue,
        };
        // A container mounts only a subtree, so the path is relative to the mount's root.
        let Some(below) = own.and_then(|own| Path::new(own).strip_prefix(root).ok()) else { continue };
        let mut directory = Path::new(point).join(below);
        if version == Version::Two && directory.file_name().is_some_and(|name| name == OWN_SUBGROUP) {
            directory.pop();
        }
        if found.iter().all(|known| known.version != version) {
            found.push(Hierarchy { version, directory });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
28 25 0:24 / /sys/fs/cgroup ro - tmpfs tmpfs ro
29 28 0:25 / /sys/fs/cgroup/unified rw,nosuid - cgroup2 cgroup2 rw
31 28 0:27 / /sys/fs/cgroup/pids rw - cgroup cgroup rw,pids
32 28 0:28 /pod /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory";

    fn at(version: Version, directory: &str) -> Hierarchy {
        Hierarchy { version, directory: directory.into() }
    }

    #[test]
    fn groups_are_made_below_the_own_one() {
        let own = "8:pids:/jobs\n4:memory:/pod/a\n0::/unit.service/inner\n";
        let wanted = [
            at(Version::Two, "/sys/fs/cgroup/unified/unit.service/inner"),
            at(Version::Pids1, "/sys/fs/cgroup/pids/jobs"),
            at(Version::Memory1, "/sys/fs/cgroup/memory/a"),
        ];
        assert_eq!(hierarchies(MOUNTS, own), wanted);
        // Outside of what is mounted, or of no such tree: none.
        assert_eq!(hierarchies(MOUNTS, "4:memory:/elsewhere\n"), []);
        assert_eq!(hierarchies("", own), []);
    }

    #[test]
    fn beside_the_own_subgroup_of_a_unit() {
        let found = hierarchies(MOUNTS, "0::/unit.service/metastore\n");
        assert_eq!(found, [at(Version::Two, "/sys/fs/cgroup/unified/unit.service")]);
    }

    #[test]
    fn what_cannot_be_made_limits_nothing() {
        let nowhere = [at(Version::Pids1, "/proc/self/nowhere"), at(Version::Two, "/nowhere")];
        let limits = Limits { processes: Some(5), ..Limits::default() };
        let group = Group::make_in(&nowhere, "j", limits);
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
        let group = Group::make_in(&all, "j1", Limits { processes: Some(5), ..Limits::default() });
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
