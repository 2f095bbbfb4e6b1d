//! Declares the responses about checkpoints, savepoints, and the asynchronous operations on them.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::responses;

/// The state of a checkpoint, or of an asynchronous operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Completion {
    InProgress,
    /// An operation is also completed if it has failed.
    Completed,
    Failed,
    #[serde(other)]
    Other,
}

responses! {
    /// `GET /jobs/:jobid/checkpoints/config`. Times are in milliseconds.
    struct CheckpointConfig {
        /// The greatest value of a long without periodic checkpoints.
        interval: Option<u64>,
        timeout: Option<u64>,
        min_pause: Option<u64>,
        externalization: Externalization,
        /// `Unknown` until the adaptive scheduler has deployed the job.
        state_backend: String,
        state_changelog_enabled: bool,
    }

    struct Externalization {
        enabled: bool,
        delete_on_cancellation: Option<bool>,
    }

    /// `GET /jobs/:jobid/checkpoints`. The JobManager caches it.
    struct CheckpointStatistics {
        counts: CheckpointCounts,
        latest: LatestCheckpoints,
        /// The recent checkpoints and savepoints, newest first.
        history: Vec<Checkpoint>,
    }

    struct CheckpointCounts {
        total: Option<u64>,
        failed: Option<u64>,
    }

    struct LatestCheckpoints {
        /// Never a savepoint.
        completed: Option<Checkpoint>,
        savepoint: Option<Checkpoint>,
        failed: Option<Checkpoint>,
        restored: Option<RestoredCheckpoint>,
    }

    /// A checkpoint or a savepoint. Also `GET /jobs/:jobid/checkpoints/details/:id`, which alone has `tasks`.
    struct Checkpoint {
        id: Option<u64>,
        status: Option<Completion>,
        is_savepoint: bool,
        checkpoint_type: String,
        trigger_timestamp: Option<u64>,
        latest_ack_timestamp: Option<u64>,
        end_to_end_duration: Option<u64>,
        state_size: Option<u64>,
        external_path: Option<String>,
        failure_message: Option<String>,
        /// By the id of the vertex.
        tasks: BTreeMap<String, Acknowledgements>,
    }

    struct Acknowledgements {
        num_subtasks: Option<u32>,
        num_acknowledged_subtasks: Option<u32>,
    }

    struct RestoredCheckpoint {
        id: Option<u64>,
        restore_timestamp: Option<u64>,
        external_path: Option<String>,
    }

    /// The response to the request that starts an asynchronous operation.
    #[serde(rename_all = "kebab-case")]
    struct Triggered {
        request_id: String,
    }

    /// The state of a checkpoint, a savepoint, a stop or a disposal that was triggered.
    struct Operation {
        status: OperationStatus,
        #[serde(rename = "operation")]
        result: OperationResult,
    }

    struct OperationStatus {
        id: Option<Completion>,
    }

    #[serde(rename_all = "kebab-case")]
    struct OperationResult {
        location: Option<String>,
        /// The result of a checkpoint has the second spelling.
        #[serde(alias = "failureCause")]
        failure_cause: Option<Throwable>,
    }

    #[serde(rename_all = "kebab-case")]
    struct Throwable {
        stack_trace: Option<String>,
    }
}

impl CheckpointConfig {
    /// Returns the interval, which is 0 without periodic checkpoints.
    pub fn interval_ms(&self) -> Option<u64> {
        self.interval.map(|ms| if ms < i64::MAX.unsigned_abs() { ms } else { 0 })
    }
}

impl Checkpoint {
    /// True for the savepoint of a stop.
    pub fn stops(&self) -> bool {
        self.checkpoint_type == "SYNC_SAVEPOINT"
    }
}

impl Acknowledgements {
    pub fn are_missing(&self) -> bool {
        self.num_acknowledged_subtasks.zip(self.num_subtasks).is_some_and(|(done, all)| done < all)
    }
}

impl Triggered {
    /// Returns the id of the operation, if it is valid.
    pub fn trigger_id(&self) -> Option<String> {
        crate::job_id::parse(&self.request_id)
    }
}

impl Operation {
    pub fn has_ended(&self) -> bool {
        self.status.id == Some(Completion::Completed)
    }

    /// Returns the stack trace of its failure.
    pub fn failure(&self) -> Option<&str> {
        self.result.failure_cause.as_ref().map(|cause| cause.stack_trace.as_deref().unwrap_or("no cause"))
    }
}
