//! Counts writes, proposals, failed reads and leader changes.

use std::sync::atomic::{AtomicU64, Ordering};

use meta_core::Written;
use meta_types::EventKind;

/// Counters since startup. They are read independently of each other.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Versions that were put, here or through other replicas.
    pub(crate) puts: AtomicU64,
    /// Their keys and values.
    pub(crate) put_bytes: AtomicU64,
    /// Keys that were deleted.
    pub(crate) deletes: AtomicU64,
    /// Times that another leader became known.
    pub(crate) leader_changes: AtomicU64,
    /// Commands that wait for their outcome now.
    pub(crate) pending: AtomicU64,
    /// Commands without an outcome.
    pub(crate) failed: AtomicU64,
    /// Linearizable reads that were not confirmed.
    pub(crate) reads_failed: AtomicU64,
}

/// One more.
pub(crate) fn count(of: &AtomicU64) {
    of.fetch_add(1, Ordering::Relaxed);
}

impl Counters {
    /// Counts what was applied.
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

    /// Counts a command as pending while the guard lives.
    pub(crate) fn pending(&self) -> Pending<'_> {
        count(&self.pending);
        Pending(self)
    }
}

/// See [`Counters::pending`].
pub(crate) struct Pending<'a>(&'a Counters);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, Ordering::Relaxed);
    }
}
