//! Enforces `run.queue.max`, the limit on runs in progress.
//!
//! The store's count misses the runs that this dispatcher is still writing. Each of those holds a permit until it is
//! stored or rejected, and permits count as runs, so this dispatcher never exceeds the limit. A stored run can briefly
//! be counted twice. A request that gets no permit therefore waits for one to be returned and counts again before it
//! fails.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard, watch};

use super::quota::Quota;

/// Counts the permits issued and returned. Both counters only grow.
#[derive(Debug, Clone, Copy, Default)]
struct Permits {
    issued: u64,
    returned: u64,
}

/// This dispatcher's share of enforcing `run.queue.max`.
#[derive(Debug)]
pub(crate) struct RunQueue {
    limit: u64,
    permits: watch::Sender<Permits>,
    turn: Mutex<()>,
    /// Serializes the admissions of each user whose waiting runs are capped.
    user_locks: parking_lot::Mutex<HashMap<String, Weak<Mutex<()>>>>,
    /// The other limit on new runs.
    pub(crate) quota: Quota,
}

/// The number of runs in progress, as read from the store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunCount {
    /// The runs that have an owner, including hidden ones.
    pub in_progress: u64,
    /// The permits that were returned before the read. Their runs are included in `in_progress`.
    pub returned: u64,
}

/// The right to store one run. Dropping the permit returns it.
#[derive(Debug)]
pub(crate) struct Permit<'a>(&'a RunQueue);

impl RunQueue {
    /// Creates a queue for up to `limit` runs. 0 means no limit.
    pub(crate) fn new(limit: u64) -> Self {
        Self {
            limit,
            permits: watch::Sender::new(Permits::default()),
            turn: Mutex::new(()),
            user_locks: Default::default(),
            quota: Quota::default(),
        }
    }

    /// Returns the number of permits returned so far. Read it before counting the runs in the store.
    pub(crate) fn returned(&self) -> u64 {
        self.permits.borrow().returned
    }

    /// Returns true if `in_progress` has reached the limit.
    pub(crate) fn is_full(&self, in_progress: u64) -> bool {
        self.limit > 0 && in_progress >= self.limit
    }

    /// Returns a permit if the queue is certain to have capacity.
    pub(crate) fn enter(&self, counted: &RunCount) -> Option<Permit<'_>> {
        let is_issued = self.permits.send_if_modified(|permits| {
            // The runs that were in flight when the store counted, and those that arrived later.
            let not_counted = permits.issued - counted.returned;
            let is_free = !self.is_full(counted.in_progress.saturating_add(not_counted));
            permits.issued += u64::from(is_free);
            is_free
        });
        is_issued.then(|| Permit(self))
    }

    /// Serializes the requests that got no permit and must count again.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Waits until no other run of this user is being counted and stored.
    pub(crate) async fn lock_user(&self, user: &str) -> OwnedMutexGuard<()> {
        let turn = {
            let mut turns = self.user_locks.lock();
            turns.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
                let turn = Arc::default();
                turns.retain(|_, turn| turn.strong_count() > 0);
                turns.insert(user.to_owned(), Arc::downgrade(&turn));
                turn
            })
        };
        turn.lock_owned().await
    }

    /// Waits until a permit is returned after this count.
    pub(crate) async fn returned_after(&self, counted: &RunCount) {
        // The sender lives as long as the queue.
        let _ = self.permits.subscribe().wait_for(|permits| permits.returned > counted.returned).await;
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.permits.send_modify(|permits| permits.returned += 1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_user_waits_only_for_their_own_turn() {
        let queue = RunQueue::new(0);
        let _turn = queue.lock_user("lee").await;
        assert!(queue.lock_user("lee").now_or_never().is_none());
        assert!((0..100).all(|user| queue.lock_user(&format!("user-{user}")).now_or_never().is_some()));
        assert_eq!(queue.user_locks.lock().len(), 2);
    }

    #[test]
    fn places_count_until_the_store_has_counted_their_runs() {
        let queue = RunQueue::new(2);
        let empty = RunCount { in_progress: 0, returned: queue.returned() };
        let (first, second) = (queue.enter(&empty).unwrap(), queue.enter(&empty).unwrap());
        assert!(queue.enter(&empty).is_none());
        drop(first);
        assert!(queue.enter(&empty).is_none(), "that count cannot have it");
        let one = RunCount { in_progress: 1, returned: queue.returned() };
        assert!(queue.enter(&one).is_none(), "one is stored, one is being stored");
        drop(second);
        // The second came to nothing.
        let one = RunCount { in_progress: 1, returned: queue.returned() };
        let third = queue.enter(&one).unwrap();
        assert!(queue.enter(&one).is_none() && !queue.is_full(1) && queue.is_full(2));
        drop(third);
        let unlimited = RunQueue::new(0);
        assert!(unlimited.enter(&RunCount { in_progress: u64::MAX, returned: 0 }).is_some());
    }
}
