//! Computes the lease time that a leader stamps on batches.
//!
//! Lease time is part of the state and advances only through these stamps. A leader starts counting once it has
//! applied the first entry of its term, when the state holds all stamps of earlier terms. It counts from the state's
//! lease time with its own monotonic clock. Lease time therefore advances by at most the duration of the leadership,
//! and pauses while there is no leader. The state ignores a stamp whose term differs from its entry's.
//!
//! A leader keeps its term while it has no quorum, is frozen or waits for its disk, but no client can renew a lease then.
//! While leases exist, a working leader commits an entry at least every 500 ms. So a longer gap between two applied
//! entries is an outage, of which only the first [`LONGEST_GAP`] counts.

use std::sync::Arc;
use std::time::Duration;

use kv_types::LeaseStamp;
use kv_types::controls::{Control, active};
use kv_types::seams::Clock;
use parking_lot::Mutex;

/// The most that lease time advances between two applied entries.
const LONGEST_GAP: Duration = Duration::from_millis(750);

/// The lease time when the last entry was applied, and the clock's reading then.
#[derive(Debug, Clone, Copy)]
struct Base {
    term: u64,
    lease_time: Duration,
    applied_at: Duration,
}

impl Base {
    fn lease_time_at(&self, now: Duration) -> Duration {
        let longest_gap = if active(Control::LeaseTimeWithoutLeader) { Duration::MAX } else { LONGEST_GAP };
        self.lease_time + now.saturating_sub(self.applied_at).min(longest_gap)
    }
}

/// Computes lease time for the latest term of which this replica has applied an entry.
pub(crate) struct LeaseClock {
    clock: Arc<dyn Clock>,
    base: Mutex<Option<Base>>,
}

impl LeaseClock {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, base: Mutex::new(None) }
    }

    /// Records that an entry of `term` was applied, and that the state's lease time is now `lease_time_ms`.
    pub(crate) fn on_applied(&self, term: u64, lease_time_ms: u64) {
        let mut base = self.base.lock();
        // Injected bug: lease time runs from the first entry that this replica applied, even without a leader.
        if active(Control::LeaseTimeWithoutLeader)
            && let Some(running) = &mut *base
        {
            running.term = running.term.max(term);
        }
        let now = self.clock.now();
        *base = Some(match *base {
            Some(base) if base.term >= term => {
                Base { lease_time: base.lease_time_at(now), applied_at: now, ..base }
            }
            _ => Base { term, lease_time: Duration::from_millis(lease_time_ms), applied_at: now },
        });
    }

    /// Returns the stamp for a batch proposed in `term`, or `None` until an entry of that term has been applied.
    pub(crate) fn stamp(&self, term: u64) -> Option<LeaseStamp> {
        let base = (*self.base.lock()).filter(|base| base.term == term)?;
        Some(LeaseStamp { term, lease_time_ms: base.lease_time_at(self.clock.now()).as_millis() as u64 })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[derive(Default)]
    struct Manual(AtomicU64);

    impl Clock for Manual {
        fn now(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }
    }

    #[test]
    fn counts_from_the_first_applied_entry_of_the_term_only() {
        let time = Arc::new(Manual::default());
        let clock = LeaseClock::new(time.clone());
        assert_eq!(clock.stamp(1), None);
        time.0.store(1000, Ordering::Relaxed);
        clock.on_applied(1, 50);
        time.0.store(1200, Ordering::Relaxed);
        clock.on_applied(1, 260);
        assert_eq!(clock.stamp(1), Some(LeaseStamp { term: 1, lease_time_ms: 250 }));
        assert_eq!(clock.stamp(2), None, "a term that was not applied has no reading");
        clock.on_applied(2, 260);
        time.0.store(1300, Ordering::Relaxed);
        assert_eq!(clock.stamp(2), Some(LeaseStamp { term: 2, lease_time_ms: 360 }));
        assert_eq!(clock.stamp(1), None, "a deposed term has no reading");
    }

    #[test]
    fn pauses_while_nothing_is_committed() {
        let time = Arc::new(Manual::default());
        let clock = LeaseClock::new(time.clone());
        let stamp_at = |now_ms| {
            time.0.store(now_ms, Ordering::Relaxed);
            clock.stamp(1).unwrap().lease_time_ms
        };
        clock.on_applied(1, 0);
        for now_ms in [500, 1000] {
            assert_eq!(stamp_at(now_ms), now_ms);
            clock.on_applied(1, now_ms);
        }
        assert_eq!([stamp_at(5000), stamp_at(60_000)], [1750, 1750]);
        clock.on_applied(1, 1750);
        assert_eq!(stamp_at(60_100), 1850);
    }
}
