//! Reads files of other processes in `/proc` without waiting for a process that is stuck.
//!
//! A read of `cmdline` or `environ` needs the memory map of its process, and blocks while that is locked, as on a dead network
//! file system. Nothing interrupts such a read, so other threads make it, and a blocked one is left behind. That thread ends
//! with its read, or with this process: the kernel's wait is killable. Until then the file is not read again, so repeated scans
//! add no threads.

use std::collections::HashMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use rustix::process::Pid;

/// After this time without a result, another thread continues with the remaining processes.
const TICK: Duration = Duration::from_millis(10);
/// The last reads count as blocked after this many ticks without a result. A pause of this process is only one tick.
const TICKS_TO_GIVE_UP: u32 = 50;

/// The reads that were left behind, by process and file. The reference is dead once the read has returned.
static BLOCKED: Mutex<Vec<(Pid, &str, Weak<()>)>> = Mutex::new(Vec::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Applies `read`, which reads `file`, to each process. Returns the results in order, with `None` for a read that blocks.
pub(super) fn read_each<T: Send + 'static>(
    pids: &[Pid],
    file: &'static str,
    read: impl Fn(Pid) -> T + Clone + Send + 'static,
) -> Vec<Option<T>> {
    let mut blocked = lock(&BLOCKED);
    blocked.retain(|(_, _, read)| read.strong_count() > 0);
    let is_blocked = |pid: Pid| blocked.iter().any(|(other, name, _)| (*other, *name) == (pid, file));
    let reads = pids.iter().enumerate().filter(|(_, pid)| !is_blocked(**pid));
    let reads: Vec<_> = reads.map(|(index, pid)| (index, *pid, Arc::new(()))).collect();
    drop(blocked);

    let mut pending: HashMap<_, _> =
        reads.iter().map(|(index, _, token)| (*index, Arc::downgrade(token))).collect();
    let (queue, (sender, receiver)) = (Arc::new(Mutex::new(reads.into_iter())), mpsc::channel());
    let add_thread = || {
        let (queue, sender, read) = (queue.clone(), sender.clone(), read.clone());
        let work = move || {
            for (index, pid, _token) in std::iter::from_fn(|| lock(&queue).next()) {
                let _ = sender.send((index, read(pid)));
            }
        };
        // A lack of threads must not make a readable process count as stuck.
        if thread::Builder::new().name("proc-reader".into()).spawn(work.clone()).is_err() {
            work();
        }
    };
    if !pending.is_empty() {
        add_thread();
    }
    let (mut results, mut idle_ticks) = (Vec::from_iter(pids.iter().map(|_| None)), 0);
    while !pending.is_empty() && idle_ticks < TICKS_TO_GIVE_UP {
        match receiver.recv_timeout(TICK) {
            Ok((index, result)) => {
                pending.remove(&index);
                results[index] = Some(result);
                idle_ticks = 0;
            }
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                let has_unread = lock(&queue).len() > 0;
                if has_unread { add_thread() } else { idle_ticks += 1 }
            }
        }
    }
    lock(&BLOCKED).extend(pending.into_iter().map(|(index, read)| (pids[index], file, read)));
    results
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_blocked_read_is_skipped_and_not_repeated_until_it_has_returned() {
        static MEMORY_MAP: RwLock<()> = RwLock::new(());
        static BLOCKED_READS: AtomicUsize = AtomicUsize::new(0);
        let read = |pid: Pid| {
            if pid.as_raw_pid() == 2 {
                BLOCKED_READS.fetch_add(1, Ordering::SeqCst);
                drop(MEMORY_MAP.read());
            }
            pid.as_raw_pid()
        };
        let pids = [1, 2, 3].map(|pid| Pid::from_raw(pid).unwrap());
        let scan_until = |expected: [Option<i32>; 3]| {
            let give_up = Instant::now() + Duration::from_secs(60);
            while read_each(&pids, "test", read) != expected {
                assert!(Instant::now() < give_up, "no scan has returned {expected:?}");
            }
        };
        let locked = MEMORY_MAP.write().unwrap();
        for _ in 0..3 {
            scan_until([Some(1), None, Some(3)]);
        }
        assert!(BLOCKED_READS.load(Ordering::SeqCst) <= 1);
        drop(locked);
        scan_until([Some(1), Some(2), Some(3)]);
    }
}
