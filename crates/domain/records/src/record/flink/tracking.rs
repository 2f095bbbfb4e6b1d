//! Defines what a job's deployment and its owner tell each other about the job's state, besides its snapshots, and what
//! Flink's plugin records.

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::stored::UnknownFields;

/// The format of a savepoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SavepointFormat {
    /// Every state backend reads it. Writing and restoring it visits every key.
    Canonical,
    /// The files of the job's state backend, which is much faster for large state.
    Native,
}

/// The settings of a deployment that the owner of its job acts on. The deployment keeps them current.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StatePolicy {
    /// True if the job must never continue from less than its newest state (P9).
    pub is_stateful: bool,
    /// The directory for savepoints. The default is that of the Flink cluster.
    pub savepoint_dir: Option<String>,
    /// The format of savepoints. The default depends on the state backend.
    pub savepoint_format: Option<SavepointFormat>,
    /// The time without a checkpoint after which the job has stalled. The default depends on its checkpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall_timeout_ms: Option<u64>,
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

/// How a job takes checkpoints, beyond what [`super::snapshots::Snapshots`] has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backend {
    /// The time after which Flink abandons a checkpoint or savepoint.
    pub timeout_ms: u64,
    /// How many completed checkpoints Flink keeps.
    pub checkpoints_kept: u64,
    /// True if the state backend cannot write canonical savepoints.
    pub is_native_only: bool,
    /// True for a batch job, which has no state that a restart could lose.
    pub is_batch: bool,
    /// The fields that this release does not know.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Backend {
    /// Returns the time that a savepoint may take, which is Flink's default until the job's own is known.
    pub fn savepoint_timeout_ms(&self) -> u64 {
        if self.timeout_ms == 0 { 600_000 } else { self.timeout_ms }
    }
}

/// What the owner of a Flink job has found out about the state that the job runs on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tracking {
    /// `None` until the job has run on a node that verifies its state.
    pub backend: Option<Backend>,
    /// When Flink last started the job's tasks, by the JobManager's clock. While the job has a checkpoint to continue
    /// from, it is updated only with the next snapshot.
    pub(crate) started_at_ms: Option<u64>,
    /// The place of that start among the job's snapshots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<TaskStart>,
    /// Why the job must not go on. Its owner cancels it, and records none of its later snapshots.
    pub rejection: Option<String>,
    /// True if the newest checkpoint was looked up after Flink had lost the job.
    pub(crate) is_searched: bool,
    /// True if a user has stopped the job on Flink, and may have drained it.
    pub(crate) may_be_drained: bool,
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

/// A start of a job's tasks. Its time only identifies it, and checkpoint ids order it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TaskStart {
    /// Its time by the JobManager's clock.
    pub at_ms: u64,
    /// The time of the start that was recorded before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_ms: Option<u64>,
    /// The id of the last snapshot before it, or 0.
    pub after_id: u64,
    /// The id of the last snapshot that was known while it was the latest start, or 0.
    pub seen_id: u64,
    #[serde(flatten)]
    pub extra: Extra,
}

/// `/flink-ha/<jobId>/state`: the newest state of a deployment's application. Flink's plugin writes it before the job
/// commits output for that state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewestState {
    /// Flink's checkpoint id, or 0 before the first checkpoint.
    pub id: u64,
    /// The path of that checkpoint.
    pub path: Option<String>,
    /// True if it is a savepoint that the search after an interrupted stop has found.
    pub is_savepoint: bool,
    /// True if that search has taken place.
    pub is_stop_settled: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl Record for NewestState {}

/// `/flink-ha/<jobId>/start`: the state from which a JobManager starts the job that it has held back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobStart {
    /// A savepoint or checkpoint. Without one, the job starts empty.
    pub path: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl Record for JobStart {}
