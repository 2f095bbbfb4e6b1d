//! Maps the errors of creates, copies and uploads to responses.

use axum::http::StatusCode;
use client_runtime::body::form_error_status;
use client_runtime::node_api::error::{ApiError, not_found};
use package_files::batch::BatchError;

use crate::copies::{CopyError, EnsureError};
use crate::transfer::error::{CreateError, reason_of};
use crate::transfer::multipart::ReceiveError;
use crate::transfer::upload::UploadError;

impl From<CreateError> for ApiError {
    fn from(error: CreateError) -> Self {
        let text = reason_of(&error);
        match error {
            CreateError::Rejected(rejection) => rejection.into(),
            CreateError::Received(ReceiveError::Store(error)) => match error.code() {
                "BAD_PATH" | "LIMIT" => Self::new(StatusCode::BAD_REQUEST, "BAD_REQUEST", text),
                "ENOSPC" => Self::new(StatusCode::INSUFFICIENT_STORAGE, "ENOSPC", text),
                code => Self::new(StatusCode::INTERNAL_SERVER_ERROR, code, text),
            },
            CreateError::Received(ReceiveError::Body(error)) => {
                let status = form_error_status(&error);
                let code = if status == StatusCode::REQUEST_TIMEOUT { "TIMEOUT" } else { "BAD_REQUEST" };
                Self::new(status, code, text)
            }
            CreateError::Full(_) => Self::new(StatusCode::INSUFFICIENT_STORAGE, "ENOSPC", text),
            CreateError::Undone(_) => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "UNDONE", text),
            CreateError::TimedOut(_) => Self::new(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", text),
            CreateError::Unknown(_) => Self::new(StatusCode::SERVICE_UNAVAILABLE, "UNKNOWN", text),
            CreateError::NotRegistered => Self::new(StatusCode::SERVICE_UNAVAILABLE, "NOT_REGISTERED", text),
        }
    }
}

/// Returns the 404 for an operation whose upload this node does not coordinate.
pub(crate) fn no_upload(op: &str) -> ApiError {
    not_found(format!("no upload of operation {op} is in progress on this node"))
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
            UploadError::Batch(BatchError::Interrupted(_)) => (StatusCode::BAD_REQUEST, "BROKEN"),
            UploadError::Batch(BatchError::Truncated | BatchError::TooLarge) => {
                (StatusCode::BAD_REQUEST, "BAD_REQUEST")
            }
            UploadError::Over => (StatusCode::CONFLICT, "OVER"),
            UploadError::Store(error) if error.code() == "ENOSPC" => {
                (StatusCode::INSUFFICIENT_STORAGE, "ENOSPC")
            }
            UploadError::Store(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.code()),
        };
        Self::new(status, reason, error.to_string())
    }
}
