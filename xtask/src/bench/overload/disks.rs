//! Limits the write bandwidth of each member's disk: a seccomp filter holds each write for as long as the disk would need.
//!
//! All files of a member share its bandwidth, so a store pays for its log and for its tables. Concurrent writes take turns,
//! as they do in a device's queue, so that a large write does not stop a small one.

use std::collections::{HashMap, VecDeque};
use std::ffi::OsString;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use crate::bench::seccomp::Listener;

const BYTES_PER_SECOND: u32 = 4 << 20;
/// Shorter writes are free. Most of them wake a thread or go to a socket.
const MIN_WRITE_BYTES: u32 = 512;
const TURN_BYTES: u64 = 64 << 10;

/// Controls the disks of all processes that one thread starts. Their writes fail once this value is dropped.
pub(crate) struct LimitedDisks {
    is_limited: Arc<AtomicBool>,
}

impl LimitedDisks {
    /// Installs the filter on the calling thread for the rest of that thread's life. Each directory in `dir` is one disk.
    pub(crate) fn install(dir: &Path) -> anyhow::Result<Self> {
        let dir = dir.canonicalize()?;
        let listener = Listener::install([libc::SYS_write, libc::SYS_pwrite64], MIN_WRITE_BYTES)?;
        let disks = Self { is_limited: Arc::default() };
        let is_limited = Arc::downgrade(&disks.is_limited);
        thread::spawn(move || hold_writes(&listener, &dir, &is_limited));
        Ok(disks)
    }

    /// Starts to limit the bandwidth.
    pub(crate) fn limit(&self) {
        self.is_limited.store(true, Ordering::SeqCst);
    }
}

struct HeldWrite {
    id: u64,
    bytes_left: u64,
}

/// Passes each write to the thread of its disk, until [`LimitedDisks`] is dropped.
fn hold_writes(listener: &Listener, dir: &Path, is_limited: &Weak<AtomicBool>) {
    thread::scope(|scope| {
        let mut disks = HashMap::new();
        while let Some(is_limited) = is_limited.upgrade() {
            let Some(write) = listener.receive() else { continue };
            match disk_of(&write, dir) {
                Some(name) if is_limited.load(Ordering::SeqCst) => {
                    let disk = disks.entry(name).or_insert_with(|| {
                        let (sender, writes) = mpsc::channel();
                        scope.spawn(move || serve(&writes, |id| listener.release(id)));
                        sender
                    });
                    let _ = disk.send(HeldWrite { id: write.id, bytes_left: write.data.args[2] });
                }
                _ => listener.release(write.id),
            }
        }
    });
}

/// Returns the name of the directory in `dir` that holds the written file.
fn disk_of(write: &libc::seccomp_notif, dir: &Path) -> Option<OsString> {
    let file = std::fs::read_link(format!("/proc/{}/fd/{}", write.pid, write.data.args[0])).ok()?;
    Some(file.parent()?.strip_prefix(dir).ok()?.iter().next()?.to_owned())
}

/// Releases each write when one disk would have completed it.
fn serve(writes: &mpsc::Receiver<HeldWrite>, release: impl Fn(u64)) {
    while let Ok(first) = writes.recv() {
        let mut queue = VecDeque::from([first]);
        // Turns end at absolute times, so that oversleeping does not lower the bandwidth.
        let mut busy_until = Instant::now();
        while let Some(mut write) = queue.pop_front() {
            let bytes = write.bytes_left.min(TURN_BYTES);
            busy_until += Duration::from_secs(bytes) / BYTES_PER_SECOND;
            sleep(busy_until.saturating_duration_since(Instant::now()));
            queue.extend(writes.try_iter());
            write.bytes_left -= bytes;
            if write.bytes_left == 0 {
                release(write.id);
            } else {
                queue.push_back(write);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn writes_share_the_bandwidth_and_a_small_one_overtakes_a_large_one() {
        let (sender, writes) = mpsc::channel();
        for (id, bytes_left) in [(1, 3 * TURN_BYTES), (2, TURN_BYTES)] {
            sender.send(HeldWrite { id, bytes_left }).unwrap();
        }
        drop(sender);
        let (started, released) = (Instant::now(), RefCell::new(Vec::new()));
        serve(&writes, |id| released.borrow_mut().push(id));
        assert_eq!(released.take(), [2, 1]);
        assert!(started.elapsed() >= Duration::from_secs(4 * TURN_BYTES) / BYTES_PER_SECOND);
    }
}
