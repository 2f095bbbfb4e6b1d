//! Defines `/job-repeat/<jobId>` and `/job-output/<jobId>/<slot>`, which [`crate::history`] writes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kv_client::{Extra, Record};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use crate::stored::UnknownFields;

/// `/job-repeat/<jobId>`: the first requests that repeated the job's submission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeats {
    /// The create revision of the job's record, which tells it from an earlier job with the same id.
    pub job_revision: Revision,
    /// The requests, at most [`Self::MAX_KEPT`].
    pub requests: Vec<Repeat>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Repeats {}

impl Repeats {
    /// The maximum length of [`Self::requests`]. It bounds the writes that a client in a retry loop causes.
    pub const MAX_KEPT: usize = 16;

    pub(crate) fn new(job_revision: Revision) -> Self {
        Self { job_revision, requests: Vec::new(), extra: Extra::new() }
    }
}

/// One repeated request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeat {
    /// A random number, which tells two requests in one millisecond from one that is planned again.
    pub id: u32,
    /// When the request was answered.
    pub at_ms: u64,
    /// The dispatcher that answered it.
    pub dispatcher: String,
    /// The user who sent it. `None` without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl Repeat {
    /// Creates the entry from its fields.
    pub fn new(id: u32, at_ms: u64, dispatcher: &str, user: Option<&str>) -> Self {
        Self {
            id,
            at_ms,
            dispatcher: dispatcher.to_owned(),
            user: user.map(str::to_owned),
            extra: UnknownFields::NONE,
        }
    }
}

/// `/job-output/<jobId>/<slot>`: the end of a failed attempt's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputTail {
    /// The attempt's epoch, which identifies it among the attempts of all jobs with this id.
    pub epoch: Revision,
    /// The end of stdout.
    pub stdout: StreamTail,
    /// The end of stderr.
    pub stderr: StreamTail,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for OutputTail {}

impl OutputTail {
    /// Creates the record from its fields.
    pub fn new(epoch: Revision, stdout: StreamTail, stderr: StreamTail) -> Self {
        Self { epoch, stdout, stderr, extra: Extra::new() }
    }
}

/// The last bytes of one output stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamTail {
    /// The length of the whole stream.
    size: u64,
    /// Output need not be UTF-8, and JSON would escape a control character in six bytes.
    base64: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    extra: UnknownFields,
}

impl StreamTail {
    /// The maximum number of bytes that are kept of a stream.
    pub const MAX_BYTES: usize = 4096;

    /// Keeps the last [`Self::MAX_BYTES`] of `bytes`, with which a stream of `size` bytes ends.
    pub fn new(bytes: &[u8], size: u64) -> Self {
        Self {
            size,
            base64: STANDARD.encode(&bytes[bytes.len().saturating_sub(Self::MAX_BYTES)..]),
            extra: UnknownFields::NONE,
        }
    }

    /// Returns the length of the whole stream.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the kept bytes. A damaged record has none.
    pub fn bytes(&self) -> Vec<u8> {
        STANDARD.decode(&self.base64).unwrap_or_default()
    }
}
