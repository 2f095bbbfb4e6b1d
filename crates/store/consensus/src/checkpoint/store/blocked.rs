//! Remembers why this replica cannot store the checkpoint that it needs to catch up.

use super::{CheckpointError, Checkpoints};

impl Checkpoints {
    /// Records that the checkpoint at `index` could not be stored. Only the first of a series of failures is logged.
    pub(crate) fn block_catch_up(&self, index: u64, error: &CheckpointError) {
        if self.catch_up_error().is_none() {
            tracing::error!(
                %error,
                "failed to store the leader's checkpoint; this replica cannot catch up until a retry succeeds"
            );
        }
        *self.blocked.lock() = Some((index, error.to_string()));
    }

    /// Returns the last such error, until this replica has reached that checkpoint by any means.
    pub(crate) fn catch_up_error(&self) -> Option<String> {
        let (index, error) = self.blocked.lock().clone()?;
        (*self.state.applied().borrow() < Some(index)).then_some(error)
    }
}
