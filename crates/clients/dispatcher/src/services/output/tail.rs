//! Serves the stored end of a failed attempt's output, in the form of a node's response.

use axum::response::{IntoResponse, Response};
use client_runtime::node_api::{LOG_OFFSET, LOG_SIZE};
use http::header;
use records::record::StreamTail;

/// The header that marks a response which has only the stored end of the output.
const LOG_TAIL_ONLY: &str = "x-log-tail-only";

/// Responds with the part of `tail` from `offset` on, which counts from the end of the stream if it is negative.
pub(super) fn respond(tail: &StreamTail, offset: i64, limit: Option<u64>) -> Response {
    let mut bytes = tail.bytes();
    let size = tail.size().max(bytes.len() as u64);
    let first_kept = size - bytes.len() as u64;
    let wanted = u64::try_from(offset).unwrap_or_else(|_| size.saturating_sub(offset.unsigned_abs()));
    let start = wanted.clamp(first_kept, size);
    bytes.drain(..(start - first_kept) as usize);
    bytes.truncate(limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX));
    let headers = [
        (header::CONTENT_TYPE.as_str(), "text/plain; charset=utf-8".to_owned()),
        (LOG_SIZE, size.to_string()),
        (LOG_OFFSET, start.to_string()),
        (LOG_TAIL_ONLY, "true".to_owned()),
    ];
    (headers, bytes).into_response()
}
