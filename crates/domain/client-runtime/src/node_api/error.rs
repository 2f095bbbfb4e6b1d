//! Defines the JSON error responses of the node API.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use records::Rejection;
use rest_types::ErrorResponse;

/// Maximum size of a plain-text rejection that is converted to JSON.
const MAX_REJECTION_BYTES: usize = 64 * 1024;

/// An error response: the HTTP status, the error code and the message.
pub struct ApiError(StatusCode, &'static str, String);

impl ApiError {
    /// Creates an error whose `code` becomes the `reason` field of the response.
    pub fn new(status: StatusCode, code: &'static str, text: impl Into<String>) -> Self {
        Self(status, code, text.into())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, axum::Json(ErrorResponse::new(self.1, self.2))).into_response()
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> Self {
        let status =
            StatusCode::from_u16(rejection.class.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self(status, rejection.class.code(), rejection.text)
    }
}

/// Returns a 400 with the code BAD_REQUEST.
pub fn bad_request(text: impl Into<String>) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, "BAD_REQUEST", text.into())
}

/// Returns a 404 with the code NOT_FOUND.
pub fn not_found(text: impl Into<String>) -> ApiError {
    ApiError(StatusCode::NOT_FOUND, "NOT_FOUND", text.into())
}

/// Returns a 500 with the code EIO, for a disk error.
pub fn disk_failed(error: impl std::fmt::Display) -> ApiError {
    ApiError(StatusCode::INTERNAL_SERVER_ERROR, "EIO", error.to_string())
}

/// Converts the plain-text rejections of axum's extractors to the node API's JSON error format.
pub async fn rejection_as_json(response: Response) -> Response {
    let content_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if !response.status().is_client_error()
        || !content_type.is_some_and(|text| text.starts_with("text/plain"))
    {
        return response;
    }
    let (head, body) = response.into_parts();
    let text = axum::body::to_bytes(body, MAX_REJECTION_BYTES).await.unwrap_or_default();
    ApiError(head.status, "BAD_REQUEST", String::from_utf8_lossy(&text).into_owned()).into_response()
}
