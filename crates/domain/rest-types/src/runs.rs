//! Defines the responses about one run or job.

use records::JobId;
use records::ownership::Owned;
use records::record::{FailureCause, Phase, RunCode, RunOptions, RunResult};
use records::runs::{RunState, main_failure};
use serde::Serialize;
use utoipa::ToSchema;

/// The status of a run, in Flink's format for asynchronous operations.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct QueueStatus {
    /// IN_PROGRESS or COMPLETED.
    pub id: &'static str,
}

impl From<Phase> for QueueStatus {
    fn from(phase: Phase) -> Self {
        Self { id: phase.status() }
    }
}

/// The status and result of a run.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct RunStatus {
    /// Whether the run has completed.
    pub status: QueueStatus,
    /// The result, or null until the run is COMPLETED.
    pub operation: Option<RunResult>,
    /// The details of the run and its job.
    pub run: RunFacts,
}

/// The details of a run and its job.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct RunFacts {
    /// ACCEPTED, STAGING, LAUNCHING, SUBMITTED or COMPLETED.
    #[schema(value_type = String)]
    pub phase: Phase,
    /// The id of the run's job.
    pub jobid: JobId,
    /// The store revision of this response. Pass it as `revision` with `wait` to wait for the next change.
    pub revision: i64,
    /// The package that contains the run's JAR, as `NAME:VERSION`. Without a JAR, it is the first of `packages`.
    pub program: String,
    /// The packages on the class path, as `NAME:VERSION`, with the versions that were resolved at admission.
    pub packages: Vec<String>,
    /// The names and digests of the JAR and the packages. Absent for a caller who may not see the run's inputs, and if a
    /// release up to 0.6.0 admitted the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<RunCode>,
    /// The dispatcher that owns the run while it is in progress.
    pub owner: Option<String>,
    /// The job's state, such as RUNNING or FINISHED.
    pub job_state: Option<&'static str>,
    /// The node that owns the job.
    pub job_node: Option<String>,
    /// The epoch of the job's current owner.
    pub job_epoch: Option<i64>,
    /// The number of attempts so far.
    pub attempts: u32,
    /// The reason why the run is waiting or, once it has completed, why its job is.
    pub waiting: Option<String>,
    /// The failure of a main() that had already submitted its job to a Flink cluster. If it is set, the run has failed,
    /// even if its result is a job id.
    pub main_failure: Option<FailureCause>,
    /// The checkpoint or savepoint that its ended Flink job has left. A new run can name it as `savepointPath`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_state: Option<String>,
    /// The options that the run was submitted with.
    #[serde(flatten)]
    pub options: RunOptions,
    /// The admission time, in milliseconds since the Unix epoch.
    pub accepted_at: u64,
    /// The dispatcher that admitted the run.
    pub accepted_by: Option<String>,
    /// The completion time, in milliseconds since the Unix epoch.
    pub completed_at: Option<u64>,
    /// Where the latest attempt's output can be read.
    pub output: Option<OutputPaths>,
    /// The user who triggered or backfilled this run of a schedule. Absent for any other run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_by: Option<String>,
    /// The user who created it. Absent if it was created without authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The team that owns it. Absent if a user does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

/// The routes that serve an attempt's output.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct OutputPaths {
    /// The path of its standard output.
    pub stdout: String,
    /// The path of its standard error.
    pub stderr: String,
}

impl RunStatus {
    /// Describes a run at `revision`, or returns `None` if its record is gone. `prefix` precedes every path.
    pub fn of(state: &RunState, owner: Option<String>, revision: i64, prefix: &str) -> Option<Self> {
        let (run, job, id) = (state.run.as_ref()?, state.job.as_ref(), &state.job_id);
        let attempts = job.map_or(run.attempts, |job| job.job.attempt);
        let path = |stream: &str| format!("{prefix}/jobs/{id}/attempts/{attempts}/{stream}");
        let unreadable =
            state.job_error.as_ref().map(|error| format!("the record of job {id} is unreadable: {error}"));
        let facts = RunFacts {
            phase: state.phase(),
            jobid: id.clone(),
            revision,
            program: run.program.id.to_string(),
            packages: run.class_path.iter().map(|package| package.id.to_string()).collect(),
            code: run.code.clone(),
            owner,
            job_state: job.and(state.job_state()),
            job_node: job.and_then(|job| job.owner.as_ref()).map(|owner| owner.node.clone()),
            job_epoch: job.and_then(|job| job.epoch),
            attempts,
            waiting: unreadable.or_else(|| state.waiting.clone()),
            main_failure: job.and_then(|job| main_failure(&job.job)),
            last_state: job.and_then(|job| job.job.last_state()),
            options: run.options.clone(),
            accepted_at: run.accepted_at_ms,
            accepted_by: Some(run.accepted_by.clone()).filter(|name| !name.is_empty()),
            completed_at: run.completed_at_ms,
            output: (attempts > 0).then(|| OutputPaths { stdout: path("stdout"), stderr: path("stderr") }),
            started_by: run.started_by.clone(),
            created_by: run.created_by().map(str::to_owned),
            team: run.team().map(str::to_owned),
        };
        Some(Self { status: run.phase.into(), operation: run.result.clone(), run: facts })
    }
}

/// A completed run whose details have expired (`run.retention`).
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct RunGone {
    /// A message with the run's result and completion time.
    pub errors: Vec<String>,
    /// Always COMPLETED.
    pub status: QueueStatus,
    /// The run's result.
    pub operation: RunResult,
    /// What remains of the details.
    pub run: ExpiredRun,
}

/// What is known about a run after its details have expired.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct ExpiredRun {
    /// Always COMPLETED.
    #[schema(value_type = String)]
    pub phase: Phase,
    /// The id of the run's job.
    pub jobid: JobId,
    /// The completion time, in milliseconds since the Unix epoch.
    pub completed_at: u64,
    /// The user who created it. Absent if it was created without authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The team that owns it. Absent if a user does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

impl RunGone {
    /// Describes the run of `token`, which completed with `result`.
    pub fn new(message: String, token: &records::record::RunToken, result: RunResult) -> Self {
        let (phase, created_by) = (Phase::Completed, token.created_by().map(str::to_owned));
        let (jobid, team) = (token.job.clone(), token.team().map(str::to_owned));
        let run = ExpiredRun { phase, jobid, completed_at: token.ended_at_ms, created_by, team };
        Self { errors: vec![message], status: phase.into(), operation: result, run }
    }
}

/// A deleted run whose job is still being cancelled.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Cancelling {
    /// Always `cancelling`.
    pub status: &'static str,
    /// The id of the run's job.
    pub jobid: JobId,
}

impl From<JobId> for Cancelling {
    fn from(jobid: JobId) -> Self {
        Self { status: "cancelling", jobid }
    }
}

/// A job and its creator.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct JobCreator {
    /// The job id.
    pub jobid: JobId,
    /// The user who created it. Absent if it was created without authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The team that owns it. Absent if a user does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

impl JobCreator {
    /// Names the creator of a job's `record`.
    pub fn new(jobid: JobId, record: &impl Owned) -> Self {
        Self {
            jobid,
            created_by: record.created_by().map(str::to_owned),
            team: record.team().map(str::to_owned),
        }
    }
}
