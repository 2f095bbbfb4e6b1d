//! Defines a schedule's ledger: what became of its due times, in bounded space.

use kv_client::Extra;
use serde::{Deserialize, Serialize};

use super::SkipReason;
use crate::stored::UnknownFields;

/// What became of the due times of a schedule. Due times that follow each other and had the same end share one span.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// The timetables that the schedule has had. The last is the current one.
    pub eras: Vec<Era>,
    /// Up to this time, a due time without a span may have had a run.
    pub horizon_ms: Option<u64>,
    /// The failed due times whose spans were dropped, until they are dismissed.
    pub forgotten_failures: u64,
    /// The digest of the schedule's history when this was written. Only `migrations::schedules` reads it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_digest: Option<u64>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

/// One timetable, and the spans of its due times, which are ordered and disjoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Era {
    pub cron: String,
    pub time_zone: String,
    pub spans: Vec<Span>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// The due times from `first` to `last`. It is stored as an array, because a record has hundreds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64, Mark, u64)", into = "(u64, u64, Mark, u64)")]
pub(crate) struct Span {
    pub first: u64,
    pub last: u64,
    pub mark: Mark,
    /// The number of its due times if they have failed, and otherwise 0.
    pub failures: u64,
}

impl From<(u64, u64, Mark, u64)> for Span {
    fn from((first, last, mark, failures): (u64, u64, Mark, u64)) -> Self {
        Self { first, last, mark, failures }
    }
}

impl From<Span> for (u64, u64, Mark, u64) {
    fn from(span: Span) -> Self {
        (span.first, span.last, span.mark, span.failures)
    }
}

/// The end that a due time has had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mark {
    Finished,
    /// Its run has failed, or was rejected.
    Failed,
    /// It has failed, and a user has dismissed that.
    Dismissed,
    Canceled,
    /// It may have had a run, whose outcome is not known.
    Unknown,
    Skipped(SkipReason),
}
