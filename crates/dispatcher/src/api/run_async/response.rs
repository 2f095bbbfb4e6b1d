//! Builds the parts of a response that the `/run-async` handlers share.

use flink_rest::RestError;
use flink_rest::answers::QueueStatus;
use http::StatusCode;
use records::TriggerId;
use records::record::{Phase, Run};

/// IN_PROGRESS until there is a result.
pub fn queue_status(run: &Run) -> QueueStatus {
    if run.phase == Phase::Completed { QueueStatus::Completed } else { QueueStatus::InProgress }
}

/// 404 of a run.
pub fn not_found(trigger: &TriggerId, why: &str) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, format!("run \"{trigger}\": {why}"))
}
