//! Describes why creating a package failed.

use icp_store::StoreError;
use process_kit::FormError;
use records::{Failure, Refusal};

use crate::transfer::multipart::ReceiveError;

/// Why there is no package.
#[derive(Debug)]
pub enum CreateError {
    /// The records say no.
    Refused(Refusal),
    /// The body.
    Received(ReceiveError),
    /// It was begun and undone.
    Undone(String),
    /// The same, because a node's disk is full.
    Full(String),
    /// Time is up; undone.
    TimedOut(String),
    /// The store did not answer: it may be going on.
    Unknown(String),
    /// This node is not registered now.
    NotRegistered,
}

impl CreateError {
    /// What a node's disk said undoes the create.
    pub fn of_disk(node: &str, error: &StoreError) -> Self {
        let text = format!("node {node} failed: {error}");
        if error.code() == "ENOSPC" { Self::Full(text) } else { Self::Undone(text) }
    }
}

impl From<Refusal> for CreateError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Failure> for CreateError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(refusal) => Self::Refused(refusal),
            other => Self::Unknown(other.to_string()),
        }
    }
}

impl From<StoreError> for CreateError {
    fn from(error: StoreError) -> Self {
        Self::Received(ReceiveError::Store(error))
    }
}

/// One sentence for the record.
pub fn reason_of(error: &CreateError) -> String {
    match error {
        CreateError::Refused(refusal) => refusal.text.clone(),
        CreateError::Received(ReceiveError::Store(error)) => error.to_string(),
        CreateError::Received(ReceiveError::Body(FormError::Broken(why))) => {
            format!("the upload broke off: {why}")
        }
        CreateError::Received(ReceiveError::Body(error)) => error.to_string(),
        CreateError::Undone(why)
        | CreateError::Full(why)
        | CreateError::TimedOut(why)
        | CreateError::Unknown(why) => why.clone(),
        CreateError::NotRegistered => "this node is not registered now".into(),
    }
}
