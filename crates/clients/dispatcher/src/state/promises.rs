//! Holds this dispatcher's promises to nodes, with the clock that they are measured on.

use parking_lot::Mutex;
use records::fencing::Promises;
use tokio::time::Instant;

/// The promises of this process.
#[derive(Debug)]
pub(crate) struct PromiseLog {
    promises: Mutex<Promises>,
    started: Instant,
}

impl PromiseLog {
    /// Call it once every earlier process with this witness id is dead.
    pub(crate) fn new(witness_id: String) -> Self {
        Self { promises: Mutex::new(Promises::new(witness_id)), started: Instant::now() }
    }

    /// Calls `action` with the promises and the current time.
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut Promises, u64) -> T) -> T {
        let mut promises = self.promises.lock();
        action(&mut promises, self.started.elapsed().as_millis() as u64)
    }
}
