//! Defines a job's timeline as the REST API serves it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::AttemptOutcome;
use crate::names::{JobId, TriggerId};
use crate::record::{JobState, Usage};

/// What happened to a run and its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Timeline {
    /// The job id.
    #[serde(rename = "jobid")]
    #[schema(value_type = String)]
    pub job: JobId,
    /// The run's trigger id.
    #[serde(rename = "request-id")]
    #[schema(value_type = String)]
    pub trigger: TriggerId,
    /// The job's state, such as RUNNING or FAILED.
    #[schema(value_type = String)]
    pub state: JobState,
    /// The labels that the run was submitted with.
    pub labels: BTreeMap<String, String>,
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The number of events that were dropped from the middle of a long history.
    pub dropped: u64,
    /// The last 20 attempts, oldest first.
    pub attempts: Vec<AttemptSummary>,
    /// Why the job or its run failed. Absent if neither did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<JobFailure>,
}

/// One event of a timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = HistoryEvent)]
pub struct Event {
    /// The time, in milliseconds since the Unix epoch. It is never before that of the previous event.
    pub at: u64,
    /// The kind of event.
    pub kind: EventKind,
    /// A description for users, on one line. It may contain a job's output.
    pub text: String,
    /// The node or dispatcher on which it happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The number of the attempt that it belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
}

/// The kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// A dispatcher admitted the run.
    Accepted,
    /// A dispatcher answered an equal request with the same trigger id.
    Repeated,
    /// The job began to wait.
    Waiting,
    /// A dispatcher chose a node.
    Placed,
    /// The node has all of the job's packages.
    Fetched,
    /// An attempt started.
    Started,
    /// The node found a fault that does not prevent the start, such as a missing entry of the `Class-Path`.
    Warning,
    /// main() created the job.
    Created,
    /// An attempt ended.
    AttemptEnded,
    /// The job reached its final state.
    Ended,
    /// Events were dropped here.
    Dropped,
    /// An event of a later release.
    #[serde(other)]
    Unknown,
}

impl EventKind {
    /// Returns the name that the REST API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::Repeated => "repeated",
            Self::Waiting => "waiting",
            Self::Placed => "placed",
            Self::Fetched => "fetched",
            Self::Started => "started",
            Self::Warning => "warning",
            Self::Created => "created",
            Self::AttemptEnded => "attempt-ended",
            Self::Ended => "ended",
            Self::Dropped => "dropped",
            Self::Unknown => "unknown",
        }
    }
}

/// Where an attempt ran, and how it ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct AttemptSummary {
    /// The attempt number, starting at 1.
    pub number: u32,
    /// The node that ran it.
    pub node: String,
    /// The owner's epoch, which is the attempt's fencing token.
    pub epoch: i64,
    /// The start time, in milliseconds since the Unix epoch.
    pub started: u64,
    /// The end time, if it is known. For a lost attempt, it is the time at which the loss was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<u64>,
    /// How the attempt ended, or `running`.
    pub outcome: AttemptOutcome,
    /// The exit code, if the process exited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The signal that killed the process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// Why it ended, on one line. Absent for an attempt that is running or has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What its processes used, once it has ended on a node that measures that.
    #[serde(flatten)]
    pub usage: Usage,
}

/// Why a job or its run failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct JobFailure {
    /// A code for programs, such as `MAIN_FAILED` or `OWNER_LOST`.
    pub class: String,
    /// The exit code, if the process exited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The signal that killed the process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// The cause on one line, with the exit code or the signal.
    pub summary: String,
    /// The whole message, such as the last lines of stderr. It may be empty or have several lines.
    pub text: String,
}
