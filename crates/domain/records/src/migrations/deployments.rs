//! Moves a failed periodic savepoint out of a deployment's `failure`, where earlier releases recorded it.

use crate::record::Deployment;

const PERIODIC_FAILED: &str = "a periodic savepoint failed";

impl Deployment {
    /// Converts a record that was just decoded.
    pub(crate) fn migrated(mut self) -> Self {
        let failure = self.failure.take_if(|failure| failure.starts_with(PERIODIC_FAILED));
        self.savepoint_failure = self.savepoint_failure.or(failure);
        self
    }
}
