//! Receives multipart request bodies: classifies a malformed one, and spools uploaded files to disk.

mod length;
mod spool;

use axum::extract::Request;
use flink_api::RestError;
use http::{StatusCode, header};
use server_runtime::FormError;

pub use self::length::{check_length, declared_length};
pub use self::spool::{Spool, SpooledFile};

/// Returns the HTTP status for a multipart body that could not be read.
pub fn form_error_status(error: &FormError) -> StatusCode {
    match error {
        FormError::TooSlow => StatusCode::REQUEST_TIMEOUT,
        FormError::NoForm(_) | FormError::Broken(_) | FormError::Head | FormError::FileName => {
            StatusCode::BAD_REQUEST
        }
    }
}

/// Returns the REST error for a multipart body that could not be read.
pub fn form_error(error: FormError) -> RestError {
    RestError::new(form_error_status(&error), error.to_string())
}

/// Returns whether the request declares a `multipart/form-data` body.
pub fn is_multipart(request: &Request) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type.is_some_and(|text| text.trim_start().to_ascii_lowercase().starts_with("multipart/form-data"))
}
