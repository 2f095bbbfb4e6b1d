//! Provides an async lock for each id, such as that of an operation or a job.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// A held lock. Blocking disk work keeps a clone, so the lock outlives a cancelled caller.
pub type HeldLock = Arc<OwnedMutexGuard<()>>;

/// The locks that are held or awaited, by id.
#[derive(Debug, Default)]
pub struct KeyedLocks {
    locks: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

impl KeyedLocks {
    /// Returns the lock of an id.
    pub fn of(&self, id: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        // Remove locks that have no holder and no waiter.
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(id.to_owned()).or_default().clone()
    }

    /// Returns the ids whose locks have a holder or a waiter.
    pub fn held(&self) -> Vec<String> {
        let locks = self.locks.lock();
        locks.iter().filter(|(_, lock)| Arc::strong_count(lock) > 1).map(|(id, _)| id.clone()).collect()
    }
}
