//! Finds and kills processes, by ancestry or by the marker of an attempt in their environment. No function waits for a process
//! that is stuck in the kernel beyond its own deadline.

mod bounded;
mod marked;

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{Pid, WaitOptions, wait};

use self::bounded::read_each;
pub(super) use self::marked::kill_of_job;
pub use self::marked::{Obstacle, kill_marked, kill_of_job_except};
use super::spec::AttemptDir;

/// The environment variable that marks every process of an attempt.
pub const MARK: &str = "METASTORE_ATTEMPT";
/// The environment variable that marks every process of a job, whichever node of the host started it.
pub const JOB_MARK: &str = "METASTORE_JOB";

/// The group ids of attempts that run as another user without a mount namespace. Distributions and systemd assign none
/// of them.
pub const ATTEMPT_GROUPS: Range<u32> = 0x7000_0000..0x7F00_0000;

/// The `oom_score_adj` of every process of an attempt. It also marks those whose environment cannot be read.
pub(super) const OOM_SCORE: &str = "1000";

/// Bounds a walk up the tree, because PIDs that are reused meanwhile can form a cycle.
const MAX_DEPTH: usize = 256;

fn all_pids() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|e| e.file_name().to_str()?.parse().ok()).filter_map(Pid::from_raw)
}

/// Reads a field of `status`. Unlike `stat`, that file does not block while its process is stuck in `exec`.
fn status_field(pid: Pid, name: &str) -> Option<String> {
    let status = fs::read(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()?;
    String::from_utf8_lossy(&status).lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
}

fn parent(pid: Pid) -> Option<Pid> {
    Pid::from_raw(status_field(pid, "PPid:")?.parse().ok()?)
}

/// Returns the attempt directory of each running guard whose attempt is below `jobs`.
pub fn guarded_below(jobs: &Path) -> Vec<AttemptDir> {
    let mut attempts = guarded_by(&Vec::from_iter(all_pids()));
    attempts.retain(|dir| jobs_dir_of(dir) == Some(jobs) && dir.path().is_dir());
    attempts
}

/// Returns the environment that a process was started with, separated by NUL. `None` if the process has exited or is stuck.
pub fn environment(pid: Pid) -> Option<String> {
    let read = |pid: Pid| fs::read(format!("/proc/{}/environ", pid.as_raw_nonzero())).unwrap_or_default();
    let bytes = read_each(&[pid], "environ", read).remove(0)?;
    (!bytes.is_empty()).then(|| String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the attempt whose guard is an ancestor of `pid`. The outermost counts, which a job cannot imitate.
fn enclosing_attempt(pid: Pid) -> Option<AttemptDir> {
    let ancestors = Vec::from_iter(std::iter::successors(parent(pid), |pid| parent(*pid)).take(MAX_DEPTH));
    guarded_by(&ancestors)
        .into_iter()
        .rfind(|dir| jobs_dir_of(dir).is_some_and(|jobs| jobs.ends_with("jobs")))
}

fn jobs_dir_of(attempt: &AttemptDir) -> Option<&Path> {
    attempt.path().parent()?.parent()
}

/// True if the process has `dir` on its command line or, if it is stuck, has that directory's lock open.
pub(super) fn is_guard_of(pid: Pid, dir: &AttemptDir) -> bool {
    match read_each(&[pid], "cmdline", arguments).remove(0) {
        Some(arguments) => arguments.iter().any(|argument| argument == dir.path()),
        None => locked_attempt(pid).as_ref() == Some(dir),
    }
}

/// Returns the directory of each process that looks like a guard: by its command line or, if it is stuck, by its open lock.
fn guarded_by(pids: &[Pid]) -> Vec<AttemptDir> {
    let attempt_of = |(pid, arguments): (&Pid, Option<Vec<OsString>>)| match arguments.as_deref() {
        Some([.., dir, deadline]) if deadline.as_bytes().iter().all(u8::is_ascii_digit) => {
            Some(AttemptDir::at(dir))
        }
        Some(_) => None,
        None => locked_attempt(*pid),
    };
    pids.iter().zip(read_each(pids, "cmdline", arguments)).filter_map(attempt_of).collect()
}

/// Blocks if the process is stuck.
fn arguments(pid: Pid) -> Vec<OsString> {
    let command = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap_or_default();
    let arguments = command.strip_suffix(&[0]).unwrap_or(&command).split(|byte| *byte == 0);
    arguments.map(|argument| OsStr::from_bytes(argument).to_owned()).collect()
}

/// A guard opens the lock first, so it is among the lowest descriptors.
fn locked_attempt(pid: Pid) -> Option<AttemptDir> {
    let read = |pid: Pid| {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero())).ok()?.flatten().take(16);
        descriptors.filter_map(|fd| fs::read_link(fd.path()).ok()).find(|file| file.ends_with("lock"))
    };
    Some(AttemptDir::at(read_each(&[pid], "fd", read).remove(0)??.parent()?))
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
