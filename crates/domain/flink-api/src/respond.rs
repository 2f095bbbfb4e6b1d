//! Builds JSON responses with Flink's content type.

use axum::body::Body;
use axum::response::Response;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use serde::Serialize;

/// Flink's content type, in its exact spelling.
pub(crate) const JSON_CONTENT_TYPE: &str = "application/json; charset=UTF-8";

/// Builds a response with a JSON body.
pub fn json(status: StatusCode, body: &impl Serialize) -> Response {
    json_text(status, to_json(body))
}

/// Serializes a response body.
pub fn to_json(body: &impl Serialize) -> String {
    // Response bodies are structs and maps with string keys, which always serialize.
    serde_json::to_string(body).unwrap_or_else(|_| "{}".to_owned())
}

/// Builds a response with a body that is already serialized.
pub fn json_text(status: StatusCode, text: String) -> Response {
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON_CONTENT_TYPE));
    response
}

/// Builds a 200 response with a JSON body.
pub fn ok(body: &impl Serialize) -> Response {
    json(StatusCode::OK, body)
}

/// Builds a response whose body is `{}`, as Flink sends for an empty result.
pub fn empty(status: StatusCode) -> Response {
    json(status, &serde_json::json!({}))
}
