//! Finds and kills processes, by ancestry or by the marker of an attempt in their environment.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, getpid, pidfd_open, pidfd_send_signal, wait, waitpid,
};

use super::spec::AttemptDir;
use super::sys::with_file_ids;

/// The environment variable that marks every process of an attempt.
pub const MARK: &str = "METASTORE_ATTEMPT";
/// The environment variable that marks every process of a job, whichever node of the host started it.
pub const JOB_MARK: &str = "METASTORE_JOB";

/// The group ids of attempts that run as another user without a mount namespace. Distributions and systemd assign none
/// of them.
#[doc(hidden)]
pub const ATTEMPT_GROUPS: Range<u32> = 0x7000_0000..0x7F00_0000;

/// Pause between two rounds of killing.
const PAUSE: Duration = Duration::from_millis(10);

fn all_pids() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|e| e.file_name().to_str()?.parse().ok()).filter_map(Pid::from_raw)
}

/// Returns the parent of a process: the second field after the command, which is in parentheses and can contain
/// anything.
fn parent(pid: Pid) -> Option<Pid> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    Pid::from_raw(stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?)
}

/// Returns the attempt directory of each running guard whose attempt is below `jobs`, by the guards' command lines.
#[doc(hidden)]
pub fn guarded_below(jobs: &Path) -> Vec<AttemptDir> {
    let attempt_of = |pid: Pid| {
        let command = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok()?;
        // The directory is followed by the deadline, and each argument ends with NUL.
        let path = Path::new(OsStr::from_bytes(command.rsplit(|byte| *byte == 0).nth(2)?));
        let is_attempt = path.parent()?.parent()? == jobs && path.is_dir();
        is_attempt.then(|| AttemptDir::at(path))
    };
    all_pids().filter_map(attempt_of).collect()
}

/// The children of a process.
pub fn children(of: Pid) -> Vec<Pid> {
    all_pids().filter(|pid| parent(*pid) == Some(of)).collect()
}

/// Returns every descendant of `root`, in no order. The PIDs are those of the mounted `/proc`. A process whose parent or
/// sibling exits meanwhile can be missed, so a caller that must find all repeats this.
pub fn descendants(root: Pid) -> Vec<Pid> {
    if !Path::new("/proc/thread-self/children").exists() {
        return descendants_by_scan(root);
    }
    let (mut found, mut unvisited) = (HashSet::new(), vec![root]);
    while let Some(parent) = unvisited.pop() {
        unvisited
            .extend(listed_children(parent).into_iter().filter(|pid| *pid != root && found.insert(*pid)));
    }
    found.into_iter().collect()
}

/// Returns the children that the kernel lists for the threads of a process. The cost does not grow with the host's processes.
fn listed_children(of: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", of.as_raw_nonzero())).into_iter().flatten().flatten();
    let lists: String =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    lists.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}

/// Reads every process of the host, for a kernel without `CONFIG_PROC_CHILDREN`.
fn descendants_by_scan(root: Pid) -> Vec<Pid> {
    let parents: HashMap<Pid, Pid> = all_pids().filter_map(|pid| Some((pid, parent(pid)?))).collect();
    let is_below = |mut pid: Pid| {
        // The loop is bounded, because PIDs that were reused during the scan can form a cycle.
        for _ in 0..parents.len() {
            match parents.get(&pid) {
                Some(up) if *up == root => return true,
                Some(up) => pid = *up,
                None => return false,
            }
        }
        false
    };
    parents.keys().copied().filter(|pid| is_below(*pid)).collect()
}

/// Reaps one exited child, and returns true if this process has no other. A subreaper without children has no
/// descendants, so the usual end of an attempt needs no scan of `/proc`, whose cost grows with the host's processes.
pub(super) fn reap_last_child() -> bool {
    (0..2).any(|_| matches!(wait(WaitOptions::NOHANG), Err(Errno::CHILD)))
}

/// Tells whether a `NAME=VALUE` of an environment selects its process.
type IsMarker<'a> = &'a dyn Fn(&[u8]) -> bool;

/// Whether the environment of a process contains a marker.
#[derive(PartialEq, Eq)]
enum Mark {
    Found,
    None,
    /// The environment is empty: the process was started without one, or is in the middle of `exec`, which discards the
    /// old environment before the new one is readable.
    Hidden,
}

fn mark_of(pid: Pid, is_marker: IsMarker<'_>) -> Mark {
    let process = format!("/proc/{}", pid.as_raw_nonzero());
    // Root in a container lacks CAP_SYS_PTRACE, and can read a job's environment only under the job's ids.
    match fs::metadata(&process).ok().filter(|owner| ATTEMPT_GROUPS.contains(&owner.gid())) {
        Some(owner) => with_file_ids(owner.uid(), owner.gid(), || read_mark(&process, is_marker)),
        None => read_mark(&process, is_marker),
    }
}

fn read_mark(process: &str, is_marker: IsMarker<'_>) -> Mark {
    // A process that cannot be read is not one of ours.
    let Ok(environ) = fs::read(format!("{process}/environ")) else { return Mark::None };
    if environ.split(|b| *b == 0).any(is_marker) {
        return Mark::Found;
    }
    // Zombies and kernel threads have no executable.
    let is_hidden = environ.is_empty() && fs::read_link(format!("{process}/exe")).is_ok();
    if is_hidden { Mark::Hidden } else { Mark::None }
}

/// Repeatedly kills every process whose marker starts with `mark`, until none is left or `within` has passed. Returns
/// true if none is left.
pub fn kill_marked(mark: &str, within: Duration) -> bool {
    kill_marked_except(mark, &[], within)
}

/// Like [`kill_marked`], but spares the processes whose marker is one of `spared`.
#[doc(hidden)]
pub fn kill_marked_except(mark: &str, spared: &[String], within: Duration) -> bool {
    let entry = format!("{MARK}={mark}");
    let spared: HashSet<Vec<u8>> = spared.iter().map(|mark| format!("{MARK}={mark}").into_bytes()).collect();
    kill_all(&|variable| variable.starts_with(entry.as_bytes()) && !spared.contains(variable), within, || ())
}

/// Like [`kill_marked`], for the processes of all attempts of one job on this host.
pub fn kill_of_job(mark: &str, within: Duration) -> bool {
    kill_of_job_with_progress(mark, within, || ())
}

/// Like [`kill_of_job`], and calls `progress` before it examines each process of the host.
pub(super) fn kill_of_job_with_progress(mark: &str, within: Duration, progress: impl FnMut()) -> bool {
    let entry = format!("{JOB_MARK}={mark}");
    kill_all(&|variable| variable.starts_with(entry.as_bytes()), within, progress)
}

/// Like [`kill_of_job`], but spares the processes whose marker is `spared`.
#[doc(hidden)]
pub fn kill_of_job_except(mark: &str, spared: &str, within: Duration) -> bool {
    let (entry, spared) = (format!("{JOB_MARK}={mark}"), format!("{JOB_MARK}={spared}"));
    kill_all(
        &|variable| variable.starts_with(entry.as_bytes()) && variable != spared.as_bytes(),
        within,
        || (),
    )
}

fn kill_all(is_marker: IsMarker<'_>, within: Duration, mut progress: impl FnMut()) -> bool {
    let give_up = Instant::now() + within;
    let mut has_rescanned = false;
    loop {
        let (mut left, mut hidden) = (false, false);
        for pid in all_pids().filter(|pid| *pid != getpid()) {
            progress();
            match mark_of(pid, is_marker) {
                Mark::Found if kill_if_marked(pid, is_marker) => left = true,
                // It has exited or called `exec` in the meantime.
                Mark::Found | Mark::Hidden => hidden = true,
                Mark::None => {}
            }
        }
        if !left && (!hidden || has_rescanned) {
            return true;
        }
        if left && Instant::now() > give_up {
            return false;
        }
        has_rescanned = !left;
        std::thread::sleep(PAUSE);
    }
}

/// Kills through a pidfd, so that a reused PID is never signalled.
fn kill_if_marked(pid: Pid, is_marker: IsMarker<'_>) -> bool {
    let Ok(fd) = pidfd_open(pid, PidfdFlags::empty()) else { return false };
    if mark_of(pid, is_marker) != Mark::Found {
        return false;
    }
    let _ = pidfd_send_signal(&fd, Signal::KILL);
    // Reap it if this process has adopted it. Otherwise its own parent does.
    let _ = waitpid(Some(pid), WaitOptions::NOHANG);
    true
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_lists_of_children_and_the_scan_find_the_same_descendants() {
        let script = "exec 3<&0; read _ <&3 & (read _ <&3 & echo ready; wait) & wait";
        let mut shell = Command::new("sh")
            .args(["-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        BufReader::new(shell.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
        let root = Pid::from_child(&shell);
        let [listed, scanned] = [descendants(root), descendants_by_scan(root)].map(HashSet::<Pid>::from_iter);
        drop(shell.stdin.take());
        shell.wait().unwrap();
        assert_eq!((listed.len(), &listed), (3, &scanned));
    }
}
