//! Reads a job's checkpoint statistics, and takes and deletes savepoints.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::{Cluster, ClusterError, required, summarize_trace, typed};
use crate::responses::{
    Checkpoint, CheckpointStatistics, Completion, JobDetails, JobStatus, Operation, RestoredCheckpoint,
    Triggered, WebConfig,
};

/// Flink's path of a checkpoint that only its JobManager's memory holds.
const IN_MEMORY: &str = "<checkpoint-not-externally-addressable>";
/// Flink's default of `web.refresh-interval`.
const DEFAULT_CACHE_MS: u64 = 3_000;
/// The longest path that is accepted from Flink.
const MAX_PATH_BYTES: usize = 2048;

/// How a job takes checkpoints.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckpointSettings {
    /// The interval, or 0 without checkpointing.
    pub interval_ms: u64,
    /// True if the last checkpoint outlives a failure.
    pub retained_on_failure: bool,
    /// True if it outlives a cancellation.
    pub retained_on_cancellation: bool,
    /// The time after which Flink abandons a checkpoint or savepoint, or 0 if it is unknown.
    pub timeout_ms: u64,
    /// True if the state backend fails its task when it is asked for a canonical savepoint.
    pub is_native_only: bool,
    /// True if the job uses the state changelog.
    pub has_changelog: bool,
    /// True while the last two are unknown, because the adaptive scheduler has not deployed the job.
    pub is_partial: bool,
}

/// What a JobManager knows of a job's tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Execution {
    /// False if it has only the job's result.
    pub has_tasks: bool,
    /// True for a batch job.
    pub is_batch: bool,
    /// When a running or ended job last became RUNNING, by the JobManager's clock.
    pub running_since_ms: Option<u64>,
    /// True if the job has ended.
    pub has_ended: bool,
}

/// A request for a savepoint.
#[derive(Debug, Clone, Copy)]
pub struct SavepointRequest<'a> {
    /// The id under which the operation can be found again.
    pub trigger: &'a str,
    /// The savepoint's parent directory. The default is the cluster's.
    pub dir: Option<&'a str>,
    /// True if the job stops with it.
    pub stops: bool,
    /// True for the state backend's own format.
    pub is_native: bool,
}

/// A completed checkpoint or savepoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completed {
    /// Flink's checkpoint id.
    pub id: u64,
    /// Its path, if it has one.
    pub path: Option<String>,
    /// When it completed, by the JobManager's clock.
    pub at_ms: u64,
    /// True for the savepoint of a stop.
    pub stops: bool,
}

/// The recent snapshots of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Statistics {
    /// The latest checkpoint.
    pub checkpoint: Option<Completed>,
    /// The savepoints, oldest first.
    pub savepoints: Vec<Completed>,
    /// What the tasks were last started from, with the time of that restore.
    pub restored: Option<Completed>,
    /// True if this JobManager has triggered a checkpoint or savepoint.
    pub has_triggered: bool,
}

/// The state of an asynchronous operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The JobManager does not know it: it was never triggered, has expired, or was lost in a failover.
    Unknown,
    /// It is in progress.
    Running,
    /// It has ended with the path of its savepoint, if it has one, or with the cause of its failure.
    Ended(Result<String, String>),
}

fn usable_path(path: Option<String>) -> Option<String> {
    path.filter(|path| path != IN_MEMORY && path.len() <= MAX_PATH_BYTES)
}

impl Completed {
    fn of(entry: Checkpoint) -> Result<Self, ClusterError> {
        Ok(Self {
            id: required(entry.id, "id of a checkpoint")?,
            at_ms: required(entry.latest_ack_timestamp.or(entry.trigger_timestamp), "time of a checkpoint")?,
            stops: entry.stops(),
            path: usable_path(entry.external_path),
        })
    }

    fn of_restore(entry: RestoredCheckpoint) -> Result<Self, ClusterError> {
        Ok(Self {
            id: required(entry.id, "id of the restored checkpoint")?,
            at_ms: required(entry.restore_timestamp, "time of the restore")?,
            stops: false,
            path: usable_path(entry.external_path),
        })
    }
}

impl Statistics {
    fn of(response: CheckpointStatistics) -> Result<Self, ClusterError> {
        let CheckpointStatistics { counts, latest, history } = response;
        let is_completed = |entry: &Checkpoint| entry.status == Some(Completion::Completed);
        let savepoints = history.into_iter().filter(|entry| entry.is_savepoint).chain(latest.savepoint);
        let mut savepoints =
            savepoints.filter(is_completed).map(Completed::of).collect::<Result<Vec<_>, _>>()?;
        savepoints.sort_by_key(|savepoint| savepoint.id);
        savepoints.dedup();
        Ok(Self {
            checkpoint: latest.completed.filter(is_completed).map(Completed::of).transpose()?,
            savepoints,
            restored: latest.restored.map(Completed::of_restore).transpose()?,
            has_triggered: counts.total.is_some_and(|count| count > 0),
        })
    }
}

fn trigger_of(response: Value) -> Result<String, ClusterError> {
    required(typed::<Triggered>(response)?.trigger_id(), "trigger id")
}

impl Cluster {
    /// Returns how a running job takes checkpoints.
    pub async fn checkpoint_settings(&self, job: &str) -> Result<CheckpointSettings, ClusterError> {
        let Some(config) = self.checkpoint_config(job).await? else {
            return Ok(CheckpointSettings::default());
        };
        let retention = &config.externalization;
        Ok(CheckpointSettings {
            interval_ms: required(config.interval_ms(), "checkpoint interval")?,
            retained_on_failure: retention.enabled,
            retained_on_cancellation: retention.enabled && retention.delete_on_cancellation == Some(false),
            timeout_ms: required(config.timeout, "checkpoint timeout")?,
            is_native_only: config.state_backend.contains("ForSt"),
            has_changelog: config.state_changelog_enabled,
            is_partial: config.state_backend == "Unknown",
        })
    }

    /// Returns what the JobManager knows of a job's tasks, as it was up to [`Self::cache_time`] ago.
    pub async fn execution(&self, job: &str) -> Result<Execution, ClusterError> {
        let details: JobDetails = self.find(&format!("/jobs/{job}")).await?.unwrap_or_default();
        let has_ended = details.state.is_terminal();
        let has_run = has_ended || details.state == JobStatus::Running;
        Ok(Execution {
            has_tasks: !details.vertices.is_empty(),
            is_batch: details.is_batch(),
            running_since_ms: details.timestamps.running.filter(|since_ms| has_run && *since_ms > 0),
            has_ended,
        })
    }

    /// Returns a job's recent snapshots, as they were up to [`Self::cache_time`] ago.
    pub async fn statistics(&self, job: &str) -> Result<Statistics, ClusterError> {
        Statistics::of(self.checkpoint_statistics(job).await?.unwrap_or_default())
    }

    /// Returns for how long the cluster caches a job's statistics.
    pub async fn cache_time(&self) -> Result<Duration, ClusterError> {
        let config: WebConfig = self.read("/config").await?;
        Ok(Duration::from_millis(config.refresh_interval.unwrap_or(DEFAULT_CACHE_MS)))
    }

    /// Triggers a savepoint. A stop does not drain the job, which would fire all its event-time timers.
    pub async fn request_savepoint(
        &self,
        job: &str,
        request: SavepointRequest<'_>,
    ) -> Result<(), ClusterError> {
        let SavepointRequest { trigger, dir, stops, is_native } = request;
        let (route, mut body) = match stops {
            true => ("stop", json!({ "triggerId": trigger, "targetDirectory": dir, "drain": false })),
            false => {
                ("savepoints", json!({ "triggerId": trigger, "target-directory": dir, "cancel-job": false }))
            }
        };
        if is_native {
            body["formatType"] = "NATIVE".into();
        }
        self.send_any(Method::POST, &format!("/jobs/{job}/{route}"), Some(&body)).await.map(drop)
    }

    /// Returns the state of a savepoint or a stop.
    pub async fn savepoint_progress(&self, job: &str, trigger: &str) -> Result<Progress, ClusterError> {
        self.progress(&format!("/jobs/{job}/savepoints/{trigger}")).await
    }

    /// Triggers a checkpoint, and returns the trigger id that Flink has chosen.
    pub async fn trigger_checkpoint(&self, job: &str) -> Result<String, ClusterError> {
        trigger_of(self.send_any(Method::POST, &format!("/jobs/{job}/checkpoints"), Some(&json!({}))).await?)
    }

    /// Returns the state of such a checkpoint.
    pub async fn checkpoint_progress(&self, job: &str, trigger: &str) -> Result<Progress, ClusterError> {
        self.progress(&format!("/jobs/{job}/checkpoints/{trigger}")).await
    }

    /// Triggers the deletion of a savepoint, and returns the trigger id that Flink has chosen.
    pub async fn trigger_disposal(&self, path: &str) -> Result<String, ClusterError> {
        let response = self
            .send_any(Method::POST, "/savepoint-disposal", Some(&json!({ "savepoint-path": path })))
            .await?;
        trigger_of(response)
    }

    /// Returns the state of a deletion.
    pub async fn disposal_progress(&self, trigger: &str) -> Result<Progress, ClusterError> {
        self.progress(&format!("/savepoint-disposal/{trigger}")).await
    }

    async fn progress(&self, path: &str) -> Result<Progress, ClusterError> {
        let operation: Operation = self.find(path).await?.unwrap_or_default();
        Ok(match operation.failure() {
            _ if operation.status.id.is_none() => Progress::Unknown,
            _ if !operation.has_ended() => Progress::Running,
            Some(trace) => Progress::Ended(Err(summarize_trace(trace))),
            None => Progress::Ended(Ok(operation.result.location.unwrap_or_default())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(response: Value) -> Result<Statistics, ClusterError> {
        Statistics::of(typed(response)?)
    }

    #[test]
    fn only_completed_snapshots_count_and_only_a_real_path_is_one() {
        let savepoint = |id: u64, status: &str, kind: &str| json!({ "id": id, "latest_ack_timestamp": 1, "status": status, "is_savepoint": true, "checkpoint_type": kind, "external_path": format!("s3://{id}") });
        let stop = savepoint(7, "COMPLETED", "SYNC_SAVEPOINT");
        let found = parse(json!({
            "latest": { "completed": { "id": 5, "trigger_timestamp": 1, "status": "COMPLETED", "external_path": IN_MEMORY }, "savepoint": stop },
            "history": [stop, savepoint(6, "FAILED", "SAVEPOINT"), savepoint(4, "COMPLETED", "SAVEPOINT")],
        })).unwrap();
        assert_eq!(found.checkpoint.map(|it| (it.id, it.path)), Some((5, None)));
        assert_eq!(
            found.savepoints.iter().map(|it| (it.id, it.stops)).collect::<Vec<_>>(),
            [(4, false), (7, true)]
        );
        assert_eq!(parse(json!({})), Ok(Statistics::default()));
    }

    #[test]
    fn a_restore_without_a_time_is_neither_dropped_nor_at_time_0() {
        let error =
            parse(json!({ "latest": { "restored": { "id": 5, "restore_timestamp": -1 } } })).unwrap_err();
        assert!(error.to_string().contains("no time of the restore"), "{error}");
    }
}
