//! Defines the rows of the lists of runs and jobs, and the small responses of `/records`.

use std::collections::BTreeMap;

use records::listing::Row;
use records::ownership::Owned as _;
use records::record::{Phase, Run};
use records::{JobId, TriggerId, View};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::QueueStatus;

/// A run in the list of runs.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct RunRow {
    /// The run's trigger id.
    #[schema(value_type = String)]
    pub request_id: TriggerId,
    /// Whether the run has completed.
    pub status: QueueStatus,
    /// The user who created it. Absent if it was created without authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The team that owns it. Absent if a user does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// Present in a filtered list.
    #[serde(flatten)]
    #[schema(value_type = RunSummary)]
    pub summary: Option<RunSummary>,
}

/// The fields that a filtered list adds to a run.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct RunSummary {
    /// ACCEPTED, STAGING, LAUNCHING, SUBMITTED or COMPLETED.
    #[schema(value_type = String, required = false)]
    pub phase: Phase,
    /// The id of the run's job.
    #[schema(required = false)]
    pub jobid: JobId,
    /// The job's state, or null if its record has expired.
    pub job_state: Option<&'static str>,
    /// When the run completed, in milliseconds since the Unix epoch.
    pub completed_at: Option<u64>,
    /// The run's job.
    #[serde(flatten)]
    pub job: JobSummary,
}

/// The fields that a filtered list adds to a run or a job.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct JobSummary {
    /// The job's name.
    pub name: Option<String>,
    /// The node that owns the job or, once the job has ended, the node of its last attempt.
    pub node: Option<String>,
    /// The number of attempts so far.
    pub attempts: Option<u32>,
    /// The job's labels.
    #[schema(required = false)]
    pub labels: BTreeMap<String, String>,
    /// The admission time, in milliseconds since the Unix epoch.
    #[schema(required = false)]
    pub accepted_at: u64,
    /// When the job ended, in milliseconds since the Unix epoch.
    pub ended_at: Option<u64>,
    /// What the job waits for, or why it failed.
    pub reason: Option<String>,
}

impl RunRow {
    /// Creates a row of the plain list.
    pub fn new(request_id: TriggerId, run: &Run) -> Self {
        Self {
            request_id,
            status: run.phase.into(),
            created_by: run.created_by().map(str::to_owned),
            team: run.team().map(str::to_owned),
            summary: None,
        }
    }

    /// Creates a row of a filtered list from a page's row and view, or returns `None` for a row without a run.
    pub fn with_summary(row: &Row, view: &View, now_ms: u64) -> Option<Self> {
        let (run, state) = (row.run.as_ref()?, row.run_state(view, now_ms));
        let summary = RunSummary {
            phase: state.phase(),
            job_state: state.job_state(),
            jobid: state.job_id,
            completed_at: run.completed_at_ms,
            job: JobSummary::of(row, view, now_ms),
        };
        Some(Self { summary: Some(summary), ..Self::new(row.trigger.clone(), run) })
    }
}

impl JobSummary {
    /// Summarizes the job of a page's row. `view` is the page's view.
    pub fn of(row: &Row, view: &View, now_ms: u64) -> Self {
        let job = row.job.as_ref().map(|job| &job.job.value);
        Self {
            name: job.map(|job| job.spec.name.clone()),
            node: row.node().map(str::to_owned),
            attempts: job.map(|job| job.attempt).or(row.run.as_ref().map(|run| run.attempts)),
            labels: row.labels(),
            accepted_at: row.admitted_at_ms(),
            ended_at: job.and_then(|job| job.ended_at_ms),
            reason: row.reason(view, now_ms),
        }
    }
}

/// The outcome of a wait for a change.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RecordChanges {
    /// True if a selected record may have changed; false if the wait timed out.
    pub changed: bool,
}

impl From<bool> for RecordChanges {
    fn from(changed: bool) -> Self {
        Self { changed }
    }
}

/// The jobs whose id has a prefix.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MatchingJobIds {
    /// The lowest ten ids, in ascending order.
    pub jobids: Vec<JobId>,
}

impl From<Vec<JobId>> for MatchingJobIds {
    fn from(jobids: Vec<JobId>) -> Self {
        Self { jobids }
    }
}
