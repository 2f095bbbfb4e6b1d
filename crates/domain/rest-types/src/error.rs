//! Defines the body of an error, and the codes on which programs decide.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::FileRow;

/// An error response. The header `x-error-code` has the code of an error from the dispatcher, if it has one.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = Refused)]
pub struct ErrorResponse {
    /// The error messages. Show the first one to the user.
    pub errors: Vec<String>,
    /// A stable error code, such as `EXISTS` or `NOT_EQUAL`, in errors from a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// For a failed register, the findings for each node and file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rows: Option<Vec<FileRow>>,
    /// The number of findings that were omitted from `rows`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rows_left_out: Option<usize>,
}

impl ErrorResponse {
    /// Creates the error of a node.
    pub fn new(code: &str, text: String) -> Self {
        Self { errors: vec![text], reason: Some(code.to_owned()), ..Self::default() }
    }
}

/// The error codes of a dispatcher that are not a planner's [`records::Class`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    /// The node that coordinates a package operation did not respond, so the outcome is unknown.
    CoordinatorLost,
    /// The JAR names no entry class, and neither does the request.
    NoEntryClass,
    /// The JAR to delete does not exist.
    NoSuchJar,
    /// The submitter has as many waiting runs as their quota allows.
    QuotaReached,
    /// The dispatcher has no usable `secrets.key-file`.
    NoSecretsKey,
    /// The dispatcher or the store is overloaded. Nothing was applied, so any request is safe to repeat.
    Overloaded,
}

impl ErrorCode {
    /// The response header with the code. Flink's clients reject an error body that has a field besides `errors`.
    pub const HEADER: &str = "x-error-code";

    /// Returns the value of the header.
    pub fn code(self) -> &'static str {
        match self {
            Self::CoordinatorLost => "COORDINATOR_LOST",
            Self::NoEntryClass => "NO_ENTRY_CLASS",
            Self::NoSuchJar => "NO_SUCH_JAR",
            Self::QuotaReached => "QUOTA_REACHED",
            Self::NoSecretsKey => "NO_SECRETS_KEY",
            Self::Overloaded => "OVERLOADED",
        }
    }
}
