//! Measures the disk operations of the log, for the metrics and for the monitors that react to a slow disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_types::seams::Clock;

/// Counters and latencies of the log's syncs.
#[derive(Debug, Default)]
pub(crate) struct FlushTimes {
    /// Bytes written to the log.
    pub(crate) bytes: AtomicU64,
    /// Number of syncs.
    pub(crate) count: AtomicU64,
    /// Total duration of all syncs, in microseconds.
    pub(crate) total_us: AtomicU64,
    /// Duration of the longest sync, in microseconds.
    pub(crate) max_us: AtomicU64,
    /// Duration of the last sync that wrote something, in microseconds.
    last_us: AtomicU64,
    /// The index of the log's last entry when the previous disk operation ended.
    last_before: AtomicU64,
    /// Clock reading in microseconds when the current disk operation began; 0 while the flusher is idle.
    pub(crate) since_us: AtomicU64,
    /// Histogram of sync durations. Each bucket's bound is twice the previous one, and the last bucket is unbounded.
    pub(crate) by_time: [AtomicU64; SYNC_TIMES],
}

/// A disk operation of the log that is in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingSync {
    since_us: u64,
    /// No entry after this index has had to wait for an earlier operation.
    pub(crate) last_before: u64,
}

impl FlushTimes {
    /// Returns the current disk operation, or `None` while the flusher is idle.
    pub(crate) fn pending(&self) -> Option<PendingSync> {
        let since_us = self.since_us.load(Ordering::Relaxed);
        (since_us != 0)
            .then(|| PendingSync { since_us, last_before: self.last_before.load(Ordering::Relaxed) })
    }

    /// Returns the duration of the last sync.
    pub(crate) fn last_sync(&self) -> Duration {
        Duration::from_micros(self.last_us.load(Ordering::Relaxed))
    }

    /// Returns for how long the current disk operation has run; zero while the flusher is idle.
    pub(crate) fn pending_for(&self, clock: &dyn Clock) -> Duration {
        match self.since_us.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => clock.now().saturating_sub(Duration::from_micros(since)),
        }
    }
}

/// Upper bound of the first bucket of [`FlushTimes::by_time`].
pub(crate) const SHORTEST_SYNC: Duration = Duration::from_millis(1);
/// Number of histogram buckets. The largest finite bound is 8192 ms.
pub(crate) const SYNC_TIMES: usize = 15;

impl FlushTimes {
    pub(super) fn begin(&self, now: Duration) {
        self.since_us.store((now.as_micros() as u64).max(1), Ordering::Relaxed);
    }

    /// Ends a disk operation while the log's last entry is `last_index`.
    pub(super) fn end(&self, last_index: u64) {
        self.since_us.store(0, Ordering::Relaxed);
        self.last_before.store(last_index, Ordering::Relaxed);
    }

    pub(super) fn record_sync(&self, took_us: u64, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if bytes > 0 {
            self.last_us.store(took_us, Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        self.total_us.fetch_add(took_us, Ordering::Relaxed);
        self.max_us.fetch_max(took_us, Ordering::Relaxed);
        let bound = |bucket: &usize| took_us <= (SHORTEST_SYNC.as_micros() as u64) << bucket;
        let bucket = (0..SYNC_TIMES - 1).find(bound).unwrap_or(SYNC_TIMES - 1);
        self.by_time[bucket].fetch_add(1, Ordering::Relaxed);
    }
}
