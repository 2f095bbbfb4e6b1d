//! Builds the parts of a response that the `/run-async` handlers share.

use flink_rest::RestError;
use flink_rest::answers::QueueStatus;
use http::StatusCode;
use records::TriggerId;
use records::record::{Phase, Run};

/// Returns COMPLETED if the run has a result, and IN_PROGRESS otherwise.
pub fn queue_status(run: &Run) -> QueueStatus {
    if run.phase == Phase::Completed { QueueStatus::Completed } else { QueueStatus::InProgress }
}

/// Returns the 404 for a run that does not exist or was deleted.
pub fn not_found(trigger: &TriggerId, reason: &str) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, format!("run \"{trigger}\": {reason}"))
}
