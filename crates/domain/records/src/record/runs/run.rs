//! Defines `/run/<triggerId>`, `/run-owner/<triggerId>` and `/run-token/<triggerId>`: a run, its owner and its token.

use std::collections::BTreeMap;

use kv_client::{Extra, Record};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use crate::names::{JobId, PackageId};
use crate::record::jobs::wait_reason;
use crate::record::owned::{Ownership, impl_owned};
use crate::record::{RecordedOptions, RunCode, RunOptions, WaitReason};
use crate::stored::{UnknownFields, is_default};

/// How a job treats the savepoint it starts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum RestoreMode {
    /// The job takes ownership of the savepoint, and may delete it.
    Claim,
    /// The user keeps ownership of the savepoint.
    NoClaim,
    /// The behavior of older Flink versions.
    Legacy,
}

/// A run request as the client sent it, with query and body merged, before defaults and `latest` are resolved. A retry
/// must equal the first request in these fields; the JAR may match by id or by digest.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StatedRequest {
    /// The JAR's id, if one was named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jar_id: Option<String>,
    /// BLAKE3 of the JAR that was sent with the request or found under its id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jar_digest: Option<String>,
    /// The class whose main() is run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entry_class: Option<String>,
    /// The program's arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program_args: Option<Vec<String>>,
    /// The requested parallelism.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parallelism: Option<u32>,
    /// The job id, if the client chose one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_id: Option<JobId>,
    /// Whether savepoint state that cannot be mapped to the job is skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_non_restored_state: Option<bool>,
    /// The savepoint to start from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub savepoint_path: Option<String>,
    /// Whether the job takes ownership of the savepoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_mode: Option<RestoreMode>,
    /// Configuration of this job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flink_configuration: Option<BTreeMap<String, String>>,
    /// The packages on the class path, as the client wrote them: `NAME`, `NAME:VERSION` or `NAME:latest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packages: Option<Vec<String>>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl StatedRequest {
    /// False for a request that runs a class of one of its packages.
    pub fn has_jar(&self) -> bool {
        self.jar_id.is_some() || self.jar_digest.is_some()
    }
}

/// Refers to one creation of a package. It does not match a later package with the same name and version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PackageRef {
    /// The package's name and version.
    #[serde(rename = "unit")]
    pub id: PackageId,
    /// The package's operation id.
    pub op: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl PackageRef {
    /// Refers to the package `id` that the operation `op` has created.
    pub fn new(id: PackageId, op: String) -> Self {
        Self { id, op, extra: UnknownFields::NONE }
    }
}

/// A run's phase. Flink's clients see every phase but `Completed` as IN_PROGRESS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Phase {
    /// The run is stored and waits for a node.
    Accepted,
    /// A node is chosen and fetches the packages.
    Staging,
    /// The job's owner is starting main().
    Launching,
    /// The job is created.
    Submitted,
    /// The run has a result.
    Completed,
}

/// Why a run failed, in the form of Flink's `failure-cause`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct FailureCause {
    /// Class of the error.
    pub class: String,
    /// The error message, which may have several lines.
    pub stack_trace: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub extra: UnknownFields,
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RunResult {
    /// The job was created.
    Jobid(JobId),
    /// No job was created, or main() failed after it submitted its job to a Flink cluster.
    FailureCause(FailureCause),
}

/// An asynchronous run operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The request as the client sent it.
    pub stated: StatedRequest,
    /// The package that holds the JAR.
    pub program: PackageRef,
    /// Packages on the class path, resolved.
    #[serde(default)]
    pub class_path: Vec<PackageRef>,
    /// The job id, fixed at admission.
    pub job: JobId,
    /// The phase, which only advances.
    pub phase: Phase,
    /// The result. Set only in phase COMPLETED.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<RunResult>,
    /// The number of attempts of the job, up to the run's completion.
    #[serde(default)]
    pub attempts: u32,
    /// What the run is waiting for.
    #[serde(flatten, with = "wait_reason")]
    pub waiting: Option<WaitReason>,
    /// True for the internal run behind a synchronous request. Listings omit it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// When the run was admitted.
    pub accepted_at_ms: u64,
    /// The dispatcher that admitted the run. Empty if it is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accepted_by: String,
    /// When the run was completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at_ms: Option<u64>,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// The options that the run was submitted with.
    #[serde(flatten, serialize_with = "RunOptions::serialize_stated")]
    pub options: RunOptions,
    /// The user who triggered or backfilled this run of a schedule. Its creator is the schedule's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_by: Option<String>,
    /// The code that was admitted. `None` if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<RunCode>,
    /// True while the completed run has no lease because its job lives: see [`crate::runs::hold()`].
    #[serde(rename = "held", default, skip_serializing_if = "is_default")]
    pub(crate) is_held: bool,
    /// True in an export that omits the arguments and the configuration, because its reader may not see them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inputs_withheld: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Run {}
impl_owned!(Run);

/// `/run-owner/<triggerId>`: the dispatcher that owns the run, attached to its lease. The key's create revision is the
/// epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOwner {
    /// The dispatcher's name.
    pub node: String,
    /// The dispatcher's incarnation.
    pub incarnation: Revision,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for RunOwner {}

/// How the run of a [`RunToken`] ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TokenEnd {
    /// The run was deleted. Its trigger id is rejected until the token expires.
    Deleted,
    /// The run completed with this result.
    Completed(RunResult),
}

/// `/run-token/<triggerId>`: the outcome of a completed or deleted run. It outlives the run, so that a late retry
/// cannot create a second job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunToken {
    /// The request as the client sent it.
    pub stated: StatedRequest,
    /// The run's job id.
    pub job: JobId,
    /// How the run ended.
    pub end: TokenEnd,
    /// When the run was completed or deleted.
    pub ended_at_ms: u64,
    /// When the run was admitted. 0 if it is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub accepted_at_ms: u64,
    /// The dispatcher that admitted the run. Empty if it is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accepted_by: String,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// The options that the run was submitted with, as far as the token's writer knew them.
    #[serde(flatten)]
    pub options: RecordedOptions,
    /// True while the token has no lease because its job lives: see [`crate::runs::hold()`].
    #[serde(rename = "held", default, skip_serializing_if = "is_default")]
    pub(crate) is_held: bool,
    /// True if the token was rebuilt from its job, and so has only part of the request.
    #[serde(rename = "rebuilt", default, skip_serializing_if = "is_default")]
    pub(crate) is_rebuilt: bool,
    /// True in an export that omits the arguments and the configuration, because its reader may not see them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inputs_withheld: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for RunToken {}
impl_owned!(RunToken);

impl RunToken {
    /// Returns the token of a run that has ended at `ended_at_ms`.
    pub(crate) fn of(run: &Run, end: TokenEnd, ended_at_ms: u64) -> Self {
        Self {
            stated: run.stated.clone(),
            job: run.job.clone(),
            end,
            ended_at_ms,
            accepted_at_ms: run.accepted_at_ms,
            accepted_by: run.accepted_by.clone(),
            ownership: run.ownership.clone(),
            options: RecordedOptions::all(run.options.clone()),
            is_held: false,
            is_rebuilt: false,
            inputs_withheld: false,
            extra: Extra::new(),
        }
    }
}
