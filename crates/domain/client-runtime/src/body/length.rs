//! Rejects a request by its `Content-Length`, before the body is read.
//!
//! The server sends `100 Continue` when a handler first reads the body, so these checks must come before that.

use flink_api::RestError;
use http::{HeaderMap, StatusCode, header};

/// Returns the `Content-Length` of a request, if it has one.
pub fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Returns 413 if the request declares a body of more than `limit` bytes.
pub fn check_length(headers: &HeaderMap, limit: usize) -> Result<(), RestError> {
    match declared_length(headers).filter(|&bytes| bytes > limit as u64) {
        Some(bytes) => Err(RestError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!(
                "the body has {bytes} bytes, which is larger than {limit} bytes, the limit of this route"
            ),
        )),
        None => Ok(()),
    }
}
