//! Interprets the errors of earlier releases, which have no codes for these cases. Their texts no longer change.

use rest_model::ErrorCode;
use serde::Deserialize;

/// Returns the code that the current release sends with this message.
pub fn code_of(message: &str) -> Option<&'static str> {
    let texts = [
        ("; outcome unknown: check GET /icp/", ErrorCode::CoordinatorLost),
        ("does not exist in flink-web-upload", ErrorCode::NoSuchJar),
    ];
    texts.into_iter().find(|(text, _)| message.contains(text)).map(|(_, code)| code.code())
}

/// True if a coordinator rejected a file list because it does not support file modes.
pub fn lacks_file_modes(message: &str) -> bool {
    message.contains("unknown field `directories`")
}

/// Extracts the message from a body of the form `{"error": ...}`.
pub fn single_error(body: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Single {
        error: String,
    }
    serde_json::from_str::<Single>(body).ok().map(|single| single.error)
}
