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
        let completed = |entry: &Value| {
            let path = entry["external_path"]
                .as_str()
                .filter(|path| *path != IN_MEMORY && path.len() <= MAX_PATH_BYTES);
            let (id, at_ms) = (entry["id"].as_u64()?, entry["latest_ack_timestamp"].as_u64().unwrap_or(0));
            let stops = entry["checkpoint_type"] == "SYNC_SAVEPOINT";
            (entry["status"] == "COMPLETED").then(|| Completed {
                id,
                path: path.map(Into::into),
                at_ms,
                stops,
            })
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
        Self { checkpoint: completed(&response["latest"]["completed"]), savepoints }
    }
}

/// Turns a 404 into `null`. Flink sends it for an unknown job, and for a job without checkpointing.
fn or_null(response: Result<Value, ClusterError>) -> Result<Value, ClusterError> {
    match response {
        Err(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(Value::Null),
        other => other,
    }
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
    pub async fn trigger_savepoint(
        &self,
        job: &str,
        trigger: &str,
        dir: Option<&str>,
        stops: bool,
    ) -> Result<(), ClusterError> {
        let (route, body) = match stops {
            true => ("stop", json!({ "triggerId": trigger, "targetDirectory": dir, "drain": false })),
            false => {
                ("savepoints", json!({ "triggerId": trigger, "target-directory": dir, "cancel-job": false }))
            }
        };
        self.send_any(Method::POST, &format!("/jobs/{job}/{route}"), Some(&body)).await.map(drop)
    }

    /// Returns the state of a savepoint or a stop.
    pub async fn savepoint_progress(&self, job: &str, trigger: &str) -> Result<Progress, ClusterError> {
        self.progress(&format!("/jobs/{job}/savepoints/{trigger}")).await
    }

    /// Triggers the deletion of a savepoint, and returns the trigger id that Flink has chosen.
    pub async fn trigger_disposal(&self, path: &str) -> Result<String, ClusterError> {
        let response = self
            .send_any(Method::POST, "/savepoint-disposal", Some(&json!({ "savepoint-path": path })))
            .await?;
        let trigger = response["request-id"].as_str().and_then(crate::job_id::parse);
        trigger.ok_or_else(|| ClusterError::Silent("the response has no trigger id".into()))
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
