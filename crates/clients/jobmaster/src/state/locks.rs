//! Serializes changes to this node's copy of a package, with one lock for each operation.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// A held lock. Blocking disk work keeps a clone, so the lock outlives a cancelled caller.
pub(crate) type OperationLock = Arc<OwnedMutexGuard<()>>;

/// The locks, by operation id.
#[derive(Debug, Default)]
pub(crate) struct OperationLocks {
    locks: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

impl OperationLocks {
    /// The lock of an operation.
    pub(crate) fn of(&self, op: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        // Remove locks that have no holder and no waiter.
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(op.to_owned()).or_default().clone()
    }

    /// Returns the ids whose locks have a holder or a waiter.
    pub(crate) fn held(&self) -> Vec<String> {
        let locks = self.locks.lock();
        locks.iter().filter(|(_, lock)| Arc::strong_count(lock) > 1).map(|(id, _)| id.clone()).collect()
    }
}
