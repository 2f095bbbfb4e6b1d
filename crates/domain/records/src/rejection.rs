//! Defines the error with which a planner rejects a request: a class for programs and a message for users.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The class of a rejection. Its code is stable, and callers map it to an HTTP status or an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Class {
    /// The request is invalid.
    BadRequest,
    /// The run, job, package or node does not exist.
    NotFound,
    /// A package of this name and version exists with other content.
    Exists,
    /// A package of this name and version is being created.
    InProgress,
    /// A package of this name and version is being removed.
    Removing,
    /// A package whose name differs only in case exists.
    NameCase,
    /// The package is not in a state in which a job may start on it.
    #[serde(rename = "UNIT_NOT_READY")]
    PackageNotReady,
    /// The package was replaced or removed while its copies were being verified.
    ChangedDuringCheck,
    /// The same id was used for a different request.
    Different,
    /// The run was deleted and its id may not be used again yet.
    Deleted,
    /// The job id is in use.
    JobIdInUse,
    /// The current state does not allow the request, such as cancelling a finished job.
    WrongState,
    /// The writer is fenced: its ownership, epoch, operation or incarnation was superseded.
    Fenced,
    /// A temporary condition blocks the request, such as a package in use or too few slots. Retry when the view
    /// changes.
    NotYet,
    /// No live node.
    #[serde(rename = "NO_SERVER_NODE")]
    NoLiveNode,
    /// The store was restored from a snapshot, and no operator has unfrozen the cluster yet.
    Frozen,
    /// A record cannot be read by this binary.
    Unreadable,
    /// A bug: the planner read a key outside its view.
    Internal,
}

impl Class {
    /// Returns the HTTP status for this class.
    pub fn http_status(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::NotFound => 404,
            Self::Exists
            | Self::InProgress
            | Self::Removing
            | Self::NameCase
            | Self::PackageNotReady
            | Self::ChangedDuringCheck
            | Self::Different
            | Self::Deleted
            | Self::JobIdInUse
            | Self::WrongState
            | Self::Fenced => 409,
            Self::NotYet | Self::NoLiveNode | Self::Frozen => 503,
            Self::Unreadable | Self::Internal => 500,
        }
    }

    /// Returns the stable error code of responses, such as `UNIT_NOT_READY`.
    pub fn code(self) -> &'static str {
        match self {
            Self::BadRequest => "BAD_REQUEST",
            Self::NotFound => "NOT_FOUND",
            Self::Exists => "EXISTS",
            Self::InProgress => "IN_PROGRESS",
            Self::Removing => "REMOVING",
            Self::NameCase => "NAME_CASE",
            Self::PackageNotReady => "UNIT_NOT_READY",
            Self::ChangedDuringCheck => "CHANGED_DURING_CHECK",
            Self::Different => "DIFFERENT",
            Self::Deleted => "DELETED",
            Self::JobIdInUse => "JOB_ID_IN_USE",
            Self::WrongState => "WRONG_STATE",
            Self::Fenced => "FENCED",
            Self::NotYet => "NOT_YET",
            Self::NoLiveNode => "NO_SERVER_NODE",
            Self::Frozen => "FROZEN",
            Self::Unreadable => "UNREADABLE",
            Self::Internal => "INTERNAL",
        }
    }
}

/// A definite rejection: the request has written nothing, and will not.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct Rejection {
    /// The class, which determines the error code.
    pub class: Class,
    /// The message for the user.
    pub text: String,
    /// True if the cause is expected to clear soon. A caller with time left waits for the view to change.
    pub transient: bool,
}

impl Rejection {
    /// Creates a rejection. It is transient only if the class is [`Class::NotYet`].
    pub fn new(class: Class, text: impl Into<String>) -> Self {
        Self { class, text: text.into(), transient: class == Class::NotYet }
    }
    /// Marks the rejection as transient.
    pub fn for_now(mut self) -> Self {
        self.transient = true;
        self
    }
    /// Rejects an invalid request.
    pub fn bad_request(text: impl Into<String>) -> Self {
        Self::new(Class::BadRequest, text)
    }
    /// Rejects a request for something that does not exist.
    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(Class::NotFound, text)
    }
    /// Rejects a writer that was superseded.
    pub fn fenced(text: impl Into<String>) -> Self {
        Self::new(Class::Fenced, text)
    }
    /// Rejects a request that a temporary condition blocks.
    pub fn not_yet(text: impl Into<String>) -> Self {
        Self::new(Class::NotYet, text)
    }
    /// Rejects a request that the current state does not allow.
    pub fn wrong_state(text: impl Into<String>) -> Self {
        Self::new(Class::WrongState, text)
    }
}
