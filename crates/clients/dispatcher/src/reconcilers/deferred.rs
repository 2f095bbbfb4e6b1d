//! Postpones writes that only report progress, so that a state which passes within [`STATUS_DELAY`] costs none.

use std::collections::{HashSet, VecDeque};
use std::hash::Hash;
use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{RECONCILE_EVERY, STATUS_DELAY};

/// Lets deadlines share a round, and keeps the loop from spinning while it skips rounds for lack of a session.
pub(super) const MIN_PAUSE: Duration = Duration::from_millis(25);

/// The records with a postponed write.
pub(super) struct Deferred<K> {
    /// The deadlines, earliest first.
    queue: VecDeque<(Instant, K)>,
    queued: HashSet<K>,
}

impl<K: Clone + Eq + Hash> Deferred<K> {
    pub(super) fn new() -> Self {
        Self { queue: VecDeque::new(), queued: HashSet::new() }
    }

    /// Postpones a record's write. If it is already postponed, its deadline stays.
    pub(super) fn add(&mut self, key: K) {
        if self.queued.insert(key.clone()) {
            self.queue.push_back((Instant::now() + STATUS_DELAY, key));
        }
    }

    /// Removes and returns the records whose deadline has passed.
    pub(super) fn take_due(&mut self) -> HashSet<K> {
        let now = Instant::now();
        let count = self.queue.partition_point(|(at, _)| *at <= now);
        self.queue.drain(..count).filter_map(|(_, key)| self.queued.take(&key)).collect()
    }

    /// Returns the time until the next deadline.
    pub(super) fn next_due(&self) -> Duration {
        let left = |(at, _): &(Instant, K)| at.saturating_duration_since(Instant::now()).max(MIN_PAUSE);
        self.queue.front().map_or(RECONCILE_EVERY, left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn further_changes_do_not_postpone_a_write_again() {
        let mut deferred = Deferred::new();
        deferred.add("a");
        tokio::time::advance(STATUS_DELAY / 2).await;
        deferred.add("a");
        deferred.add("b");
        assert!(deferred.take_due().is_empty());
        assert_eq!(deferred.next_due(), STATUS_DELAY / 2);
        tokio::time::advance(STATUS_DELAY / 2).await;
        assert_eq!(deferred.take_due(), HashSet::from(["a"]));
        tokio::time::advance(STATUS_DELAY).await;
        assert_eq!(deferred.take_due(), HashSet::from(["b"]));
        assert_eq!(deferred.next_due(), RECONCILE_EVERY);
    }
}
