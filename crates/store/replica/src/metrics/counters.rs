//! Counts writes, proposals, failed reads and leader changes.

use std::sync::atomic::{AtomicU64, Ordering};

use kv_types::EventKind;
use state_machine::Written;

/// Counters since startup. They are read independently of each other.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Puts applied, whichever replica received the request.
    pub(crate) puts: AtomicU64,
    /// Bytes of keys and values in those puts.
    pub(crate) put_bytes: AtomicU64,
    /// Keys deleted. A range delete counts each key.
    pub(crate) deletes: AtomicU64,
    /// Times that this replica learned of a new leader.
    pub(crate) leader_changes: AtomicU64,
    /// Proposals in flight.
    pub(crate) pending: AtomicU64,
    /// Proposals that were not sent or whose outcome is unknown.
    pub(crate) failed: AtomicU64,
    /// Read index requests that failed.
    pub(crate) reads_failed: AtomicU64,
}

/// Increments a counter.
pub(crate) fn count(of: &AtomicU64) {
    of.fetch_add(1, Ordering::Relaxed);
}

impl Counters {
    /// Counts the puts and deletes of applied log entries.
    pub(crate) fn applied(&self, written: &[Written]) {
        let (mut puts, mut bytes, mut deletes) = (0, 0, 0);
        for (kind, size) in written.iter().flat_map(Written::changes) {
            match kind {
                EventKind::Put => {
                    puts += 1;
                    bytes += size;
                }
                EventKind::Delete => deletes += 1,
            }
        }
        self.puts.fetch_add(puts, Ordering::Relaxed);
        self.put_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.deletes.fetch_add(deletes, Ordering::Relaxed);
    }

    /// Counts a proposal as in flight until the returned guard is dropped.
    pub(crate) fn pending(&self) -> Pending<'_> {
        count(&self.pending);
        Pending(self)
    }
}

/// Decrements the number of proposals in flight when it is dropped.
pub(crate) struct Pending<'a>(&'a Counters);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, Ordering::Relaxed);
    }
}
