//! `run.queue.max`: how many runs may be in progress.
//!
//! The store counts them, and its count cannot have those that this dispatcher is storing at the moment. So each of
//! these holds a place here until it is stored or refused, and places count as runs: this dispatcher never stores more
//! than may be. A run that is already in the store may be counted twice for a moment, which is why whoever finds no place
//! waits for one to be given back and counts again before it says so.

use tokio::sync::{Mutex, MutexGuard, watch};

/// The places. Both figures only grow.
#[derive(Debug, Clone, Copy, Default)]
struct Places {
    given: u64,
    returned: u64,
}

/// The queue as this dispatcher knows it.
#[derive(Debug)]
pub struct Queue {
    most: u64,
    places: watch::Sender<Places>,
    turn: Mutex<()>,
}

/// What the store has counted.
#[derive(Debug, Clone, Copy)]
pub struct Counted {
    /// Runs that have an owner, hidden ones too.
    pub in_progress: u64,
    /// Places that had been given back before: their runs are in the count.
    pub returned: u64,
}

/// Leave to store one run; given back when it is dropped.
#[derive(Debug)]
pub struct Place<'a>(&'a Queue);

impl Queue {
    /// A queue for so many; 0 = no limit.
    pub fn new(most: u64) -> Self {
        Self { most, places: watch::Sender::new(Places::default()), turn: Mutex::new(()) }
    }

    /// To be noted before the store counts.
    pub fn returned(&self) -> u64 {
        self.places.borrow().returned
    }

    /// True if the store has as many as there may be.
    pub fn is_full(&self, in_progress: u64) -> bool {
        self.most > 0 && in_progress >= self.most
    }

    /// A place, if there certainly is one.
    pub fn enter(&self, counted: &Counted) -> Option<Place<'_>> {
        let is_given = self.places.send_if_modified(|places| {
            // Those that were being stored when the store counted, and those that came later.
            let not_counted = places.given - counted.returned;
            let is_free = !self.is_full(counted.in_progress.saturating_add(not_counted));
            places.given += u64::from(is_free);
            is_free
        });
        is_given.then(|| Place(self))
    }

    /// Whoever found no place counts again, one at a time.
    pub async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Returns when a place was given back after this count.
    pub async fn returned_after(&self, counted: &Counted) {
        // The sender lives as long as the queue.
        let _ = self.places.subscribe().wait_for(|places| places.returned > counted.returned).await;
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.places.send_modify(|places| places.returned += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_count_until_the_store_has_counted_their_runs() {
        let queue = Queue::new(2);
        let empty = Counted { in_progress: 0, returned: queue.returned() };
        let (first, second) = (queue.enter(&empty).unwrap(), queue.enter(&empty).unwrap());
        assert!(queue.enter(&empty).is_none());
        drop(first);
        assert!(queue.enter(&empty).is_none(), "that count cannot have it");
        let one = Counted { in_progress: 1, returned: queue.returned() };
        assert!(queue.enter(&one).is_none(), "one is stored, one is being stored");
        drop(second);
        // The second came to nothing.
        let one = Counted { in_progress: 1, returned: queue.returned() };
        let third = queue.enter(&one).unwrap();
        assert!(queue.enter(&one).is_none() && !queue.is_full(1) && queue.is_full(2));
        drop(third);
        let unlimited = Queue::new(0);
        assert!(unlimited.enter(&Counted { in_progress: u64::MAX, returned: 0 }).is_some());
    }
}
