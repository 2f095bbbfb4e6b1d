//! Builds the error that the `/run-async` handlers share.

use flink_api::RestError;
use http::StatusCode;
use records::TriggerId;

/// Returns the 404 for a run that does not exist or was deleted.
pub(crate) fn not_found(trigger: &TriggerId, reason: &str) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, format!("run \"{trigger}\": {reason}"))
}
