//! Builds the errors that the JAR handlers share, in Flink's wording.

use flink_api::RestError;

/// The prefix with which Flink reports a failed asynchronous call.
pub(super) const COMPLETION: &str = "java.util.concurrent.CompletionException: ";

/// Returns Flink's 500 for a missing JAR.
pub(crate) fn missing_jar(jar_id: &str) -> RestError {
    RestError::internal(format!(
        "{COMPLETION}{}: Jar file /flink-web-upload/{jar_id} does not exist",
        flink_api::error::REST_HANDLER_EXCEPTION
    ))
}
