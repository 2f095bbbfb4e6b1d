//! Finds and kills processes, by ancestry or by the marker of an attempt in their environment.

use std::collections::HashMap;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, getpid, pidfd_open, pidfd_send_signal, wait, waitpid,
};

use super::sys::with_file_ids;

/// The environment variable that marks every process of an attempt.
pub const MARK: &str = "METASTORE_ATTEMPT";
/// The environment variable that marks every process of a job, whichever JobMaster process of the host started it.
pub const JOB_MARK: &str = "METASTORE_JOB";

/// The group ids of attempts that run as another user without a mount namespace. Distributions and systemd assign none
/// of them.
pub(crate) const ATTEMPT_GROUPS: Range<u32> = 0x7000_0000..0x7F00_0000;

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

/// The children of a process.
pub fn children(of: Pid) -> Vec<Pid> {
    all_pids().filter(|pid| parent(*pid) == Some(of)).collect()
}

/// Returns every descendant of `root`, in no order. The PIDs are those of the mounted `/proc`.
pub fn descendants(root: Pid) -> Vec<Pid> {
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

/// Whether the environment of a process contains a marker.
#[derive(PartialEq, Eq)]
enum Mark {
    Found,
    None,
    /// The environment is empty: the process was started without one, or is in the middle of `exec`, which discards the
    /// old environment before the new one is readable.
    Hidden,
}

fn mark_of(pid: Pid, entry: &[u8]) -> Mark {
    let process = format!("/proc/{}", pid.as_raw_nonzero());
    // Root in a container lacks CAP_SYS_PTRACE, and can read a job's environment only under the job's ids.
    match fs::metadata(&process).ok().filter(|owner| ATTEMPT_GROUPS.contains(&owner.gid())) {
        Some(owner) => with_file_ids(owner.uid(), owner.gid(), || read_mark(&process, entry)),
        None => read_mark(&process, entry),
    }
}

fn read_mark(process: &str, entry: &[u8]) -> Mark {
    // A process that cannot be read is not one of ours.
    let Ok(environ) = fs::read(format!("{process}/environ")) else { return Mark::None };
    if environ.split(|b| *b == 0).any(|variable| variable.starts_with(entry)) {
        return Mark::Found;
    }
    // Zombies and kernel threads have no executable.
    let is_hidden = environ.is_empty() && fs::read_link(format!("{process}/exe")).is_ok();
    if is_hidden { Mark::Hidden } else { Mark::None }
}

/// Repeatedly kills every process whose marker starts with `mark`, until none is left or `within` has passed. Returns
/// true if none is left.
pub fn kill_marked(mark: &str, within: Duration) -> bool {
    kill_all(&format!("{MARK}={mark}"), within)
}

/// Like [`kill_marked`], for the processes of all attempts of one job on this host.
pub fn kill_of_job(mark: &str, within: Duration) -> bool {
    kill_all(&format!("{JOB_MARK}={mark}"), within)
}

fn kill_all(entry: &str, within: Duration) -> bool {
    let entry = entry.as_bytes();
    let give_up = Instant::now() + within;
    let mut has_rescanned = false;
    loop {
        let (mut left, mut hidden) = (false, false);
        for pid in all_pids().filter(|pid| *pid != getpid()) {
            match mark_of(pid, entry) {
                Mark::Found if kill_if_marked(pid, entry) => left = true,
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
fn kill_if_marked(pid: Pid, entry: &[u8]) -> bool {
    let Ok(fd) = pidfd_open(pid, PidfdFlags::empty()) else { return false };
    if mark_of(pid, entry) != Mark::Found {
        return false;
    }
    let _ = pidfd_send_signal(&fd, Signal::KILL);
    // Reap it if this process has adopted it. Otherwise its own parent does.
    let _ = waitpid(Some(pid), WaitOptions::NOHANG);
    true
}
