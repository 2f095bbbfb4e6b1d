//! Enforces `run.queue.max`, the limit on runs in progress.
//!
//! The store's count misses the runs that this dispatcher is still writing. Each of those holds a permit until it is
//! stored or rejected, and permits count as runs, so this dispatcher never exceeds the limit. A stored run can briefly
//! be counted twice. A request that gets no permit therefore waits for one to be returned and counts again before it
//! fails.

use tokio::sync::{Mutex, MutexGuard, watch};

/// Counts the permits issued and returned. Both counters only grow.
#[derive(Debug, Clone, Copy, Default)]
struct Permits {
    given: u64,
    returned: u64,
}

/// The queue as this dispatcher knows it.
#[derive(Debug)]
pub struct RunQueue {
    most: u64,
    permits: watch::Sender<Permits>,
    turn: Mutex<()>,
}

/// What the store has counted.
#[derive(Debug, Clone, Copy)]
pub struct RunCount {
    /// Runs that have an owner, hidden ones too.
    pub in_progress: u64,
    /// Places that had been given back before: their runs are in the count.
    pub returned: u64,
}

/// The right to store one run. Dropping the permit returns it.
#[derive(Debug)]
pub struct Permit<'a>(&'a RunQueue);

impl RunQueue {
    /// A queue for so many; 0 = no limit.
    pub fn new(most: u64) -> Self {
        Self { most, permits: watch::Sender::new(Permits::default()), turn: Mutex::new(()) }
    }

    /// To be noted before the store counts.
    pub fn returned(&self) -> u64 {
        self.permits.borrow().returned
    }

    /// True if the store has as many as there may be.
    pub fn is_full(&self, in_progress: u64) -> bool {
        self.most > 0 && in_progress >= self.most
    }

    /// A place, if there certainly is one.
    pub fn enter(&self, counted: &RunCount) -> Option<Permit<'_>> {
        let is_given = self.permits.send_if_modified(|permits| {
            // Those that were being stored when the store counted, and those that came later.
            let not_counted = permits.given - counted.returned;
            let is_free = !self.is_full(counted.in_progress.saturating_add(not_counted));
            permits.given += u64::from(is_free);
            is_free
        });
        is_given.then(|| Permit(self))
    }

    /// Whoever found no place counts again, one at a time.
    pub async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Returns when a place was given back after this count.
    pub async fn returned_after(&self, counted: &RunCount) {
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
    use super::*;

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
