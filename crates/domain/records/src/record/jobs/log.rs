//! Defines the field `history` of a job's record, which [`crate::history`] writes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::stored::{OpenEnum, UnknownFields, is_default};

/// The events between a job's admission and its end, in causal order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Log {
    pub entries: Vec<Entry>,
    // The other fields say what the log covers, because the entries that would show it may have been dropped.
    /// The number of the last attempt that started.
    #[serde(skip_serializing_if = "is_default")]
    pub started: u32,
    /// The number of the last attempt that ended.
    #[serde(skip_serializing_if = "is_default")]
    pub ended: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub created: bool,
    /// The fingerprint of the current placement.
    #[serde(skip_serializing_if = "is_default")]
    pub placed: Option<u32>,
    /// The fingerprint of the current wait reason.
    #[serde(skip_serializing_if = "is_default")]
    pub waiting: Option<u32>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl Log {
    pub(in crate::record) fn has_nothing_to_store(&self) -> bool {
        *self == Self::default() && self.extra.is_empty()
    }
}

/// An event in its stored form. `at` is in Unix milliseconds, and 0 if the writer did not know the time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Entry {
    Wait {
        at: u64,
        reason: String,
        #[serde(flatten)]
        extra: UnknownFields,
    },
    Place {
        at: u64,
        node: String,
        #[serde(flatten)]
        extra: UnknownFields,
    },
    Start {
        at: u64,
        attempt: u32,
        node: String,
        epoch: i64,
        #[serde(flatten)]
        extra: UnknownFields,
    },
    Create {
        at: u64,
        #[serde(flatten)]
        extra: UnknownFields,
    },
    End {
        at: u64,
        attempt: u32,
        node: String,
        how: AttemptEnd,
        #[serde(flatten)]
        extra: UnknownFields,
    },
    /// Stands for this number of events.
    Dropped(u64),
    /// An event of a later release. It is preserved, but not shown.
    #[serde(untagged)]
    Unknown(serde_json::Value),
}

/// How an attempt ended, in its stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptEnd {
    pub outcome: OpenEnum<AttemptOutcome>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// One line of the exit's text, or the reason for a release.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AttemptOutcome {
    /// It has not ended.
    Running,
    /// It ended successfully.
    Finished,
    /// main() or the job failed.
    Failed,
    /// The job was cancelled.
    Canceled,
    /// Its node released the job, for example for a drain or a shutdown.
    Stopped,
    /// Its node died or lost its lease.
    Lost,
    /// It has ended, but no record says how.
    #[serde(other)]
    Unknown,
}

impl AttemptOutcome {
    /// Returns the name that the REST API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Canceled => "canceled",
            Self::Stopped => "stopped",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
        }
    }
}
