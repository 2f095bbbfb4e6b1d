//! Tracks the creates and registrations that this node is coordinating. The package agent rolls back any other operation
//! whose record names this node as its coordinator.

use std::collections::HashMap;

use parking_lot::Mutex;

/// The number of local coordinators of each operation, by its id. There are two if this node has registered again, and has
/// resumed an operation before its former coordinator has ended.
#[derive(Default)]
pub(crate) struct OperationsInProgress(Mutex<HashMap<String, usize>>);

impl OperationsInProgress {
    pub(crate) fn begin(&self, op: &str) {
        *self.0.lock().entry(op.to_owned()).or_default() += 1;
    }

    pub(crate) fn end(&self, op: &str) {
        let mut all = self.0.lock();
        if let Some(coordinators) = all.get_mut(op) {
            *coordinators -= 1;
            if *coordinators == 0 {
                all.remove(op);
            }
        }
    }

    pub(crate) fn contains(&self, op: &str) -> bool {
        self.coordinators(op) > 0
    }

    pub(crate) fn coordinators(&self, op: &str) -> usize {
        self.0.lock().get(op).copied().unwrap_or(0)
    }
}
