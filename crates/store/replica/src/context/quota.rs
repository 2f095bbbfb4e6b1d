//! Tracks the storage quota. It is checked locally before a proposal, never while applying one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use state_machine::Core;

/// Compares the state's size with the quota. Once exceeded, the quota stays exceeded until the size falls to 90% of it.
///
/// Every query reads the state, so callers must not hold its lock.
pub(crate) struct Quota {
    core: Arc<RwLock<Core>>,
    limit: u64,
    counts_history: bool,
    exceeded: AtomicBool,
    allows_disarm: bool,
    /// Hides the alarm. It never admits a write.
    disarmed: AtomicBool,
}

impl Quota {
    pub(crate) fn new(core: Arc<RwLock<Core>>, limit: u64, counts_history: bool) -> Self {
        let (exceeded, disarmed) = Default::default();
        Self { core, limit, counts_history, exceeded, allows_disarm: false, disarmed }
    }

    /// Sets whether [`Quota::disarm`] has an effect.
    pub(crate) fn allowing_disarm(self, allows_disarm: bool) -> Self {
        Self { allows_disarm, ..self }
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.remaining().is_none()
    }

    /// Returns true if the replica reports a NOSPACE alarm for its quota.
    pub(crate) fn is_alarmed(&self) -> bool {
        self.is_exceeded() && !self.disarmed.load(Ordering::Relaxed)
    }

    /// Hides the alarm until the quota rejects another write. Returns false if that is not allowed or not needed.
    pub(crate) fn disarm(&self) -> bool {
        let disarms = self.allows_disarm && self.is_exceeded();
        if disarms {
            self.disarmed.store(true, Ordering::Relaxed);
        }
        disarms
    }

    /// Undoes [`Quota::disarm`].
    pub(crate) fn rearm(&self) {
        self.disarmed.store(false, Ordering::Relaxed);
    }

    /// Bytes that count towards the quota.
    pub(crate) fn used(&self) -> u64 {
        self.used_by(&self.core.read())
    }

    fn used_by(&self, core: &Core) -> u64 {
        core.live_bytes() + if self.counts_history { core.history_bytes() } else { 0 }
    }

    /// Bytes left below the quota, or `None` while it is exceeded. Logs each change between the two.
    pub(crate) fn remaining(&self) -> Option<u64> {
        let core = self.core.read();
        // Still under the lock, so that an older size cannot overwrite the result of a newer one.
        self.update(self.used_by(&core))
    }

    fn update(&self, used: u64) -> Option<u64> {
        let before = self.exceeded.load(Ordering::Relaxed);
        let exceeded = used > if before { self.limit / 10 * 9 } else { self.limit };
        if exceeded != before && self.exceeded.swap(exceeded, Ordering::Relaxed) == before {
            if exceeded {
                self.rearm();
                tracing::warn!(
                    used,
                    quota = self.limit,
                    "quota exceeded; rejecting puts until keys are deleted"
                );
            } else {
                tracing::info!(used, quota = self.limit, "usage is below the quota again; accepting puts");
            }
        }
        (!exceeded).then(|| self.limit - used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifts_itself_under_nine_tenths() {
        let quota = Quota::new(Arc::default(), 100, false);
        for (used, remaining) in
            [(100, Some(0)), (101, None), (95, None), (90, Some(10)), (95, Some(5)), (101, None)]
        {
            assert_eq!(quota.update(used), remaining, "at {used}");
        }
    }
}
