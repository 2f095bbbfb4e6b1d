//! Reads JSON bodies and text parts into memory, within their size limits.

use axum::extract::Request;
use bytes::{Bytes, BytesMut};
use cluster_member::body::form_error;
use flink_rest::RestError;
use http::StatusCode;
use process_kit::Part;

use crate::limits::{MAX_JSON_BYTES, MAX_TEXT_PART_BYTES, UPLOAD_IDLE};

/// A text part.
pub async fn text_part(mut part: Part<'_>) -> Result<String, RestError> {
    let mut text = BytesMut::new();
    let name = part.name().unwrap_or_default().to_owned();
    while let Some(chunk) = part.chunk().await.map_err(form_error)? {
        if text.len() + chunk.len() > MAX_TEXT_PART_BYTES {
            let why = format!("part \"{name}\" is larger than {MAX_TEXT_PART_BYTES} bytes");
            return Err(RestError::new(StatusCode::PAYLOAD_TOO_LARGE, why));
        }
        text.extend_from_slice(&chunk);
    }
    String::from_utf8(text.into())
        .map_err(|_| RestError::new(StatusCode::BAD_REQUEST, format!("part \"{name}\" is not UTF-8")))
}

/// A body that is no upload, whole. Its content type does not matter.
pub async fn json_body(request: Request) -> Result<Bytes, RestError> {
    let read = axum::body::to_bytes(request.into_body(), MAX_JSON_BYTES);
    match tokio::time::timeout(UPLOAD_IDLE, read).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(_)) => Err(RestError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the body broke off or is larger than {MAX_JSON_BYTES} bytes"),
        )),
        Err(_) => Err(RestError::new(StatusCode::REQUEST_TIMEOUT, "the body stopped midway; send it again")),
    }
}
