//! Enforces an attempt's memory limit where no control group does, by sampling the memory of its processes.
//!
//! An rlimit cannot do this: a JVM reserves several gigabytes of address space that it never touches.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::tree::descendants;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Listing the attempt's processes reads a file for each of their threads, so it is done only for every Nth sample.
const LIST_EVERY: usize = 5;

/// Kills an attempt whose processes together exceed the limit.
#[derive(Default)]
pub(super) struct MemoryWatch {
    exceeded: Arc<AtomicBool>,
    peak: Arc<AtomicU64>,
}

impl MemoryWatch {
    /// Watches the descendants of `init` until the guard exits. Reading `/proc` can block, so this has its own thread
    /// and never delays the deadline.
    pub(super) fn start(&self, init: Pid, limit: u64) -> io::Result<()> {
        let (pidfd, exceeded) = (pidfd_open(init, PidfdFlags::empty())?, self.exceeded.clone());
        let peak = self.peak.clone();
        thread::Builder::new().spawn(move || watch(init, &pidfd, limit, &exceeded, &peak)).map(drop)
    }

    /// Returns the largest sample, if there is one.
    pub(super) fn peak(&self) -> Option<u64> {
        Some(self.peak.load(Ordering::SeqCst)).filter(|bytes| *bytes > 0)
    }

    /// Returns true if the watch killed the attempt.
    pub(super) fn has_killed(&self) -> bool {
        self.exceeded.load(Ordering::SeqCst)
    }
}

fn watch(init: Pid, pidfd: &OwnedFd, limit: u64, exceeded: &AtomicBool, peak: &AtomicU64) {
    let (mut processes, mut was_over) = (Vec::new(), false);
    for sample in 0_usize.. {
        thread::sleep(SAMPLE_INTERVAL);
        if sample.is_multiple_of(LIST_EVERY) || was_over || processes.is_empty() {
            processes = descendants(init);
        }
        let total = |bytes_of: fn(Pid) -> Option<u64>| -> u64 {
            processes.iter().filter_map(|pid| bytes_of(*pid)).sum()
        };
        // The exact measure walks page tables, so it only confirms what the cheap upper bound suggests.
        let bytes = match total(resident) {
            bound if bound > limit => total(|pid| proportional(pid).or_else(|| resident(pid))),
            bound => bound,
        };
        let is_over = bytes > limit;
        peak.fetch_max(bytes, Ordering::SeqCst);
        // One sample is not enough: between vfork and exec, a child shows all of its parent's memory.
        if is_over && was_over {
            exceeded.store(true, Ordering::SeqCst);
            let _ = pidfd_send_signal(pidfd, Signal::KILL);
            return;
        }
        was_over = is_over;
    }
}

/// Returns the memory of a process that the kernel cannot reclaim by dropping cached files.
fn resident(pid: Pid) -> Option<u64> {
    sum_of(pid, "status", &["RssAnon:", "RssShmem:", "VmSwap:"])
}

/// Like [`resident`], with each shared page divided among the processes that share it.
fn proportional(pid: Pid) -> Option<u64> {
    sum_of(pid, "smaps_rollup", &["Pss_Anon:", "Pss_Shmem:", "SwapPss:"])
}

/// Adds up fields that a file of `/proc/PID` gives in KiB. Returns `None` if one is missing.
fn sum_of(pid: Pid, file: &str, fields: &[&str]) -> Option<u64> {
    let bytes = fs::read(format!("/proc/{}/{file}", pid.as_raw_nonzero())).ok()?;
    // The name of the process is in it, and can be cut in the middle of a character.
    let text = String::from_utf8_lossy(&bytes);
    let bytes_of = |field: &&str| {
        let value = text.lines().find_map(|line| line.strip_prefix(*field))?;
        Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
    };
    fields.iter().map(bytes_of).sum()
}
