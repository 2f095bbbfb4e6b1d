//! Builds error responses in Flink's format: `{"errors": [...]}`, with one line in each entry.
//!
//! Unlike Flink's, they have no stack traces, and a cause is a separate entry.

use axum::response::{IntoResponse, Response};
use http::{HeaderName, HeaderValue, StatusCode};
use thiserror::Error;

use crate::respond;

/// Flink's exception class for most rejected requests. Clients print it, and some match on it.
pub const REST_HANDLER_EXCEPTION: &str = "org.apache.flink.runtime.rest.handler.RestHandlerException";
/// Flink's exception class for a missing resource.
pub(crate) const NOT_FOUND_EXCEPTION: &str = "org.apache.flink.runtime.rest.NotFoundException";

/// An error response: its status, messages and additional headers.
#[derive(Debug, Clone, Error, PartialEq, Eq)]
#[error("{status}: {}", errors.join(" "))]
pub struct RestError {
    status: StatusCode,
    errors: Vec<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl RestError {
    /// Creates an error without a Flink class name, for routes that Flink does not have.
    pub fn new(status: StatusCode, message: impl AsRef<str>) -> Self {
        Self { status, errors: vec![first_line(message.as_ref())], headers: Vec::new() }
    }

    /// Creates an error as a Flink handler would, with the class name before the message.
    pub fn handler(status: StatusCode, message: impl AsRef<str>) -> Self {
        Self::new(status, format!("{REST_HANDLER_EXCEPTION}: {}", message.as_ref()))
    }

    /// Creates Flink's 404 for a missing resource.
    pub fn not_found(message: impl AsRef<str>) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{NOT_FOUND_EXCEPTION}: {}", message.as_ref()))
    }

    /// Creates Flink's 500 for an unexpected exception, which has two entries. Flink wraps the second in two more
    /// lines.
    pub fn internal(cause: impl AsRef<str>) -> Self {
        let mut error = Self::new(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error.");
        error.errors.push(first_line(cause.as_ref()));
        error
    }

    /// Creates the 404 for a GET without a route, which Flink's static file handler returns.
    pub fn no_such_file(path: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("Unable to load requested file {path}."))
    }

    /// Creates the 404 for any other method without a route.
    pub fn no_route(path: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("Not found: {path}"))
    }

    /// Creates the 400 for a malformed body. `format` is Flink's class name for the expected body.
    pub fn bad_format(format: &str) -> Self {
        Self::handler(StatusCode::BAD_REQUEST, format!("Request did not match expected format {format}."))
    }

    /// Creates the 400 for an invalid path parameter.
    pub fn bad_path_parameter(name: &str, value: &str) -> Self {
        Self::bad_parameter("path", name, value)
    }

    /// Creates the 400 for an invalid query parameter.
    pub fn bad_query_parameter(name: &str, value: &str) -> Self {
        Self::bad_parameter("query", name, value)
    }

    fn bad_parameter(kind: &str, name: &str, value: &str) -> Self {
        Self::handler(
            StatusCode::BAD_REQUEST,
            format!(
                "Bad request, could not parse parameters: Cannot resolve {kind} parameter ({name}) \
                 from value \"{value}\"."
            ),
        )
    }

    /// Removes Flink's class names, for routes that Flink does not have but that share its parsers.
    pub fn in_own_words(mut self) -> Self {
        for text in &mut self.errors {
            for class in [REST_HANDLER_EXCEPTION, NOT_FOUND_EXCEPTION] {
                if let Some(bare) = text.strip_prefix(class) {
                    *text = bare.trim_start_matches(": ").to_owned();
                }
            }
        }
        self
    }

    /// Appends a `Caused by:` entry.
    pub fn caused_by(mut self, cause: &str) -> Self {
        self.errors.push(first_line(&format!("Caused by: {cause}")));
        self
    }

    /// Adds a header to the response.
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Returns the value of a header that [`Self::with_header`] added.
    pub fn header(&self, name: &str) -> Option<&HeaderValue> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Returns the HTTP status.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the entries of `errors`.
    pub fn errors(&self) -> &[String] {
        &self.errors
    }
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().to_owned()
}

impl IntoResponse for RestError {
    fn into_response(self) -> Response {
        let body = serde_json::json!({ "errors": self.errors });
        let mut response = respond::json(self.status, &body);
        for (name, value) in self.headers {
            response.headers_mut().append(name, value);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_is_one_line() {
        let trace = "java.lang.IllegalStateException: boom\n\tat A.main(A.java:1)\r\n\tat B";
        for error in [
            RestError::new(StatusCode::CONFLICT, trace),
            RestError::handler(StatusCode::BAD_REQUEST, trace),
            RestError::internal(trace),
            RestError::handler(StatusCode::BAD_REQUEST, "Could not execute application.").caused_by(trace),
        ] {
            assert!(error.errors().iter().all(|text| !text.contains(['\n', '\r'])), "{error}");
            assert!(error.errors().iter().any(|text| text.ends_with("boom")), "{error}");
        }
    }
}
