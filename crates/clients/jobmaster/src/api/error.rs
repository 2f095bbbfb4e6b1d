//! Maps errors to the JSON error responses of the node API.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use client_runtime::body::form_error_status;
use records::Rejection;
use rest_types::ErrorResponse;

use crate::packages::copy::{CopyError, EnsureError};
use crate::transfer::error::{CreateError, reason_of};
use crate::transfer::multipart::ReceiveError;
use crate::transfer::upload::UploadError;

/// Maximum size of a plain-text rejection that is converted to JSON.
const MAX_REJECTION_BYTES: usize = 64 * 1024;

/// Converts the plain-text rejections of axum's extractors to the node API's JSON error format.
pub(super) async fn rejection_as_json(response: Response) -> Response {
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

/// An error response: the HTTP status, the error code and the message.
pub(crate) struct ApiError(StatusCode, &'static str, String);

impl ApiError {
    /// Creates an error whose `code` becomes the `reason` field of the response.
    pub(crate) fn new(status: StatusCode, code: &'static str, text: impl Into<String>) -> Self {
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

impl From<CreateError> for ApiError {
    fn from(error: CreateError) -> Self {
        let text = reason_of(&error);
        match error {
            CreateError::Rejected(rejection) => rejection.into(),
            CreateError::Received(ReceiveError::Store(error)) => match error.code() {
                "BAD_PATH" | "LIMIT" => Self(StatusCode::BAD_REQUEST, "BAD_REQUEST", text),
                "ENOSPC" => Self(StatusCode::INSUFFICIENT_STORAGE, "ENOSPC", text),
                code => Self(StatusCode::INTERNAL_SERVER_ERROR, code, text),
            },
            CreateError::Received(ReceiveError::Body(error)) => {
                let status = form_error_status(&error);
                let code = if status == StatusCode::REQUEST_TIMEOUT { "TIMEOUT" } else { "BAD_REQUEST" };
                Self(status, code, text)
            }
            CreateError::Full(_) => Self(StatusCode::INSUFFICIENT_STORAGE, "ENOSPC", text),
            CreateError::Undone(_) => Self(StatusCode::INTERNAL_SERVER_ERROR, "UNDONE", text),
            CreateError::TimedOut(_) => Self(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", text),
            CreateError::Unknown(_) => Self(StatusCode::SERVICE_UNAVAILABLE, "UNKNOWN", text),
            CreateError::NotRegistered => Self(StatusCode::SERVICE_UNAVAILABLE, "NOT_REGISTERED", text),
        }
    }
}

/// Returns a 400 with the code BAD_REQUEST.
pub(crate) fn bad_request(text: impl Into<String>) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, "BAD_REQUEST", text.into())
}

/// Returns a 404 with the code NOT_FOUND.
pub(crate) fn not_found(text: impl Into<String>) -> ApiError {
    ApiError(StatusCode::NOT_FOUND, "NOT_FOUND", text.into())
}

/// Returns the 404 for an operation whose upload this node does not coordinate.
pub(crate) fn no_upload(op: &str) -> ApiError {
    not_found(format!("no upload of operation {op} is in progress on this node"))
}

/// Returns a 500 with the code EIO, for a disk error.
pub(crate) fn disk_failed(error: impl std::fmt::Display) -> ApiError {
    ApiError(StatusCode::INTERNAL_SERVER_ERROR, "EIO", error.to_string())
}

impl From<EnsureError> for ApiError {
    fn from(error: EnsureError) -> Self {
        match error {
            EnsureError::Rejected(rejection) => rejection.into(),
            EnsureError::Failed(error) => error.into(),
        }
    }
}

impl From<CopyError> for ApiError {
    fn from(error: CopyError) -> Self {
        let status = match error.code {
            "ENOSPC" => StatusCode::INSUFFICIENT_STORAGE,
            "NO_SOURCE" => StatusCode::BAD_GATEWAY,
            "OCCUPIED" => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.code, error.why)
    }
}

impl From<UploadError> for ApiError {
    fn from(error: UploadError) -> Self {
        let (status, reason) = match &error {
            UploadError::NotListed(_) => (StatusCode::NOT_FOUND, "NOT_FOUND"),
            UploadError::Offset { .. } => (StatusCode::CONFLICT, "OFFSET"),
            UploadError::TooLong { .. } => (StatusCode::BAD_REQUEST, "BAD_REQUEST"),
            UploadError::Hash { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "HASH"),
            UploadError::Broken(_) => (StatusCode::BAD_REQUEST, "BROKEN"),
            UploadError::Over => (StatusCode::CONFLICT, "OVER"),
            UploadError::Store(error) if error.code() == "ENOSPC" => {
                (StatusCode::INSUFFICIENT_STORAGE, "ENOSPC")
            }
            UploadError::Store(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.code()),
        };
        Self::new(status, reason, error.to_string())
    }
}
