//! Reads a job's checkpoint statistics, and takes and deletes savepoints.

use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Cluster, ClusterError, root_cause};

/// Flink's path of a checkpoint that only its JobManager's memory holds.
const IN_MEMORY: &str = "<checkpoint-not-externally-addressable>";
/// Flink's default of `web.refresh-interval`.
const DEFAULT_CACHE_MS: u64 = 3_000;
/// The longest path that is accepted from Flink.
const MAX_PATH_BYTES: usize = 2048;

/// How a job takes checkpoints.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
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
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Execution {
    /// False if it has only the job's result.
    pub has_tasks: bool,
    /// True for a batch job.
    pub is_batch: bool,
    /// When a running job last became RUNNING, by the JobManager's clock, and how long ago. For an ended job, that
    /// counts as very long.
    pub running: Option<(u64, Duration)>,
}

/// A request for a savepoint.
#[doc(hidden)]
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
#[non_exhaustive]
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
#[non_exhaustive]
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
#[non_exhaustive]
pub enum Progress {
    /// The JobManager does not know it: it was never triggered, has expired, or was lost in a failover.
    Unknown,
    /// It is in progress.
    Running,
    /// It has ended with the path of its savepoint, if it has one, or with the cause of its failure.
    Ended(Result<String, String>),
}

impl Statistics {
    fn of(response: &Value) -> Self {
        let path = |entry: &Value| {
            let path = entry["external_path"].as_str();
            path.filter(|path| *path != IN_MEMORY && path.len() <= MAX_PATH_BYTES).map(Into::into)
        };
        let completed = |entry: &Value| {
            let (id, at_ms) = (entry["id"].as_u64()?, entry["latest_ack_timestamp"].as_u64().unwrap_or(0));
            let stops = entry["checkpoint_type"] == "SYNC_SAVEPOINT";
            (entry["status"] == "COMPLETED").then(|| Completed { id, path: path(entry), at_ms, stops })
        };
        let history = response["history"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|entry| entry["is_savepoint"] == true);
        let mut savepoints: Vec<_> =
            history.chain([&response["latest"]["savepoint"]]).filter_map(completed).collect();
        savepoints.sort_by_key(|savepoint| savepoint.id);
        savepoints.dedup();
        let entry = &response["latest"]["restored"];
        let at_ms = entry["restore_timestamp"].as_u64().unwrap_or(0);
        Self {
            checkpoint: completed(&response["latest"]["completed"]),
            savepoints,
            restored: entry["id"].as_u64().map(|id| Completed { id, path: path(entry), at_ms, stops: false }),
            has_triggered: response["counts"]["total"].as_u64().is_some_and(|count| count > 0),
        }
    }
}

/// Turns a 404 into `null`. Flink sends it for an unknown job, and for a job without checkpointing.
fn or_null(response: Result<Value, ClusterError>) -> Result<Value, ClusterError> {
    match response {
        Err(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(Value::Null),
        other => other,
    }
}

fn trigger_of(response: &Value) -> Result<String, ClusterError> {
    let trigger = response["request-id"].as_str().and_then(crate::job_id::parse);
    trigger.ok_or_else(|| ClusterError::Silent("the response has no trigger id".into()))
}

impl Cluster {
    /// Returns how a running job takes checkpoints.
    pub async fn checkpoint_settings(&self, job: &str) -> Result<CheckpointSettings, ClusterError> {
        let config = or_null(self.get(&format!("/jobs/{job}/checkpoints/config")).await)?;
        let retained_on_failure = config["externalization"]["enabled"] == true;
        Ok(CheckpointSettings {
            interval_ms: config["interval"].as_u64().filter(|ms| *ms < i64::MAX.unsigned_abs()).unwrap_or(0),
            retained_on_failure,
            retained_on_cancellation: retained_on_failure
                && config["externalization"]["delete_on_cancellation"] == false,
            timeout_ms: config["timeout"].as_u64().unwrap_or(0),
            is_native_only: config["state_backend"].as_str().is_some_and(|name| name.contains("ForSt")),
            has_changelog: config["state_changelog_enabled"] == true,
            is_partial: config["state_backend"] == "Unknown",
        })
    }

    /// Returns what the JobManager knows of a job's tasks, as it was up to [`Self::cache_time`] ago.
    #[doc(hidden)]
    pub async fn execution(&self, job: &str) -> Result<Execution, ClusterError> {
        let details = or_null(self.get(&format!("/jobs/{job}")).await)?;
        let now_ms = match details["state"].as_str() {
            Some("RUNNING") => details["now"].as_u64(),
            Some("FINISHED" | "FAILED" | "CANCELED") => Some(u64::MAX),
            _ => None,
        };
        let times = details["timestamps"]["RUNNING"].as_u64().filter(|since_ms| *since_ms > 0).zip(now_ms);
        Ok(Execution {
            has_tasks: details["vertices"].as_array().is_some_and(|vertices| !vertices.is_empty()),
            // Before Flink 1.20, only the plan says so.
            is_batch: details["job-type"] == "BATCH" || details["plan"]["type"] == "BATCH",
            running: times
                .map(|(since_ms, now_ms)| (since_ms, Duration::from_millis(now_ms.saturating_sub(since_ms)))),
        })
    }

    /// Returns a job's recent snapshots, as they were up to [`Self::cache_time`] ago.
    pub async fn statistics(&self, job: &str) -> Result<Statistics, ClusterError> {
        Ok(Statistics::of(&or_null(self.get(&format!("/jobs/{job}/checkpoints")).await)?))
    }

    /// Returns for how long the cluster caches a job's statistics.
    pub async fn cache_time(&self) -> Result<Duration, ClusterError> {
        Ok(Duration::from_millis(
            self.get("/config").await?["refresh-interval"].as_u64().unwrap_or(DEFAULT_CACHE_MS),
        ))
    }

    /// Triggers a savepoint. A stop does not drain the job, which would fire all its event-time timers.
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub async fn trigger_checkpoint(&self, job: &str) -> Result<String, ClusterError> {
        trigger_of(&self.send_any(Method::POST, &format!("/jobs/{job}/checkpoints"), Some(&json!({}))).await?)
    }

    /// Returns the state of such a checkpoint.
    #[doc(hidden)]
    pub async fn checkpoint_progress(&self, job: &str, trigger: &str) -> Result<Progress, ClusterError> {
        self.progress(&format!("/jobs/{job}/checkpoints/{trigger}")).await
    }

    /// Triggers the deletion of a savepoint, and returns the trigger id that Flink has chosen.
    pub async fn trigger_disposal(&self, path: &str) -> Result<String, ClusterError> {
        let response = self
            .send_any(Method::POST, "/savepoint-disposal", Some(&json!({ "savepoint-path": path })))
            .await?;
        trigger_of(&response)
    }

    /// Returns the state of a deletion.
    pub async fn disposal_progress(&self, trigger: &str) -> Result<Progress, ClusterError> {
        self.progress(&format!("/savepoint-disposal/{trigger}")).await
    }

    async fn progress(&self, path: &str) -> Result<Progress, ClusterError> {
        let response = or_null(self.get(path).await)?;
        let (status, operation) = (response["status"]["id"].as_str(), &response["operation"]);
        Ok(match (status, &operation["failure-cause"]) {
            (None, _) => Progress::Unknown,
            (Some("COMPLETED"), Value::Null) => {
                Progress::Ended(Ok(operation["location"].as_str().unwrap_or_default().into()))
            }
            (Some("COMPLETED"), cause) => {
                Progress::Ended(Err(root_cause(cause["stack-trace"].as_str().unwrap_or("no cause"))))
            }
            (Some(_), _) => Progress::Running,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_completed_snapshots_count_and_only_a_real_path_is_one() {
        let savepoint = |id: u64, status: &str, kind: &str| json!({ "id": id, "status": status, "is_savepoint": true, "checkpoint_type": kind, "external_path": format!("s3://{id}") });
        let stop = savepoint(7, "COMPLETED", "SYNC_SAVEPOINT");
        let found = Statistics::of(&json!({
            "latest": { "completed": { "id": 5, "status": "COMPLETED", "external_path": IN_MEMORY }, "savepoint": stop },
            "history": [stop, savepoint(6, "FAILED", "SAVEPOINT"), savepoint(4, "COMPLETED", "SAVEPOINT")],
        }));
        assert_eq!(found.checkpoint.map(|it| (it.id, it.path)), Some((5, None)));
        assert_eq!(
            found.savepoints.iter().map(|it| (it.id, it.stops)).collect::<Vec<_>>(),
            [(4, false), (7, true)]
        );
        assert_eq!(Statistics::of(&Value::Null), Statistics::default());
    }
}
