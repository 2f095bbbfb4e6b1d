//! Defines the bodies of Flink's REST responses, with the same fields in the same order.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The states of a Flink job, in the order of Flink's enum.
pub(crate) const JOB_STATES: [&str; 11] = [
    "INITIALIZING",
    "CREATED",
    "RUNNING",
    "FAILING",
    "FAILED",
    "CANCELLING",
    "CANCELED",
    "FINISHED",
    "RESTARTING",
    "SUSPENDED",
    "RECONCILING",
];

/// The response to `POST /jars/upload`.
#[derive(Debug, Clone, Serialize)]
pub struct JarUploaded {
    /// A path whose last segment is the JAR id.
    pub filename: String,
    /// Always `success`.
    pub status: &'static str,
}

impl JarUploaded {
    /// Creates the response for a JAR id.
    pub fn of(jar_id: &str) -> Self {
        Self { filename: format!("{UPLOAD_DIRECTORY}/{jar_id}"), status: "success" }
    }
}

/// The directory in an upload's `filename`. It does not exist: JARs are stored as packages, and clients use only the
/// last segment.
pub const UPLOAD_DIRECTORY: &str = "/flink-web-upload";

/// The response to `GET /jars`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JarList {
    /// The base URL of this server.
    pub address: String,
    /// The uploaded JARs, newest first.
    pub files: Vec<JarFile>,
}

/// One JAR of [`JarList`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JarFile {
    /// The id that other `/jars` routes take.
    pub id: String,
    /// The file name that the client uploaded.
    pub name: String,
    /// The upload time, in milliseconds since the Unix epoch.
    pub uploaded: u64,
    /// The entry classes from the JAR's manifest.
    pub entry: Vec<JarEntry>,
}

/// An entry class of a [`JarFile`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JarEntry {
    /// The fully qualified class name.
    pub name: String,
    /// Always null: Flink loads the class to get its description.
    pub description: Option<String>,
}

/// The response to `POST /jars/:jarid/run`.
#[derive(Debug, Clone, Serialize)]
pub struct JarRun {
    /// The id of the job that was created.
    pub jobid: String,
}

/// The response to `GET /config`, which configures Flink's web UI.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Config {
    /// The refresh interval of the web UI, in milliseconds.
    pub refresh_interval: u64,
    /// The name of the server's time zone.
    pub timezone_name: &'static str,
    /// The time zone's offset from UTC, in milliseconds.
    pub timezone_offset: i64,
    /// Version of the server.
    pub flink_version: String,
    /// Revision of the server.
    pub flink_revision: String,
    /// The actions that the web UI may offer.
    pub features: Features,
}

/// The feature flags in [`Config`].
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Features {
    /// Whether JARs can be uploaded and run.
    pub web_submit: bool,
    /// Whether jobs can be cancelled.
    pub web_cancel: bool,
    /// Whether jobs can be rescaled.
    pub web_rescale: bool,
    /// Whether this is a history server. Always false.
    pub web_history: bool,
}

/// The response to `GET /overview`.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Overview {
    /// The number of processes that run jobs.
    pub taskmanagers: usize,
    /// The number of slots on those processes.
    pub slots_total: u64,
    /// The number of free slots.
    pub slots_available: u64,
    /// The number of jobs that are not in a terminal state.
    pub jobs_running: usize,
    /// The number of finished jobs.
    pub jobs_finished: usize,
    /// The number of cancelled jobs.
    pub jobs_cancelled: usize,
    /// The number of failed jobs.
    pub jobs_failed: usize,
    /// Version of the server.
    pub flink_version: String,
    /// Commit of the server.
    pub flink_commit: String,
}

/// The data from which the responses about a job are built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobFacts {
    /// The job id, as 32 hexadecimal digits.
    pub id: String,
    /// The job's display name.
    pub name: String,
    /// One of `JOB_STATES`.
    pub state: String,
    /// The start time, in milliseconds since the Unix epoch.
    pub start_ms: u64,
    /// The end time, in milliseconds since the Unix epoch. `None` until the job is terminal.
    pub end_ms: Option<u64>,
    /// The time of the last change, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// The time at which the job entered each state, where it is known.
    pub timestamps: Vec<(String, u64)>,
    /// The job's parallelism.
    pub parallelism: u32,
}

impl JobFacts {
    fn duration_ms(&self, now_ms: u64) -> u64 {
        self.end_ms.unwrap_or(now_ms).saturating_sub(self.start_ms)
    }

    fn end_or_minus_one(&self) -> Value {
        self.end_ms.map_or(json!(-1), |ms| json!(ms))
    }

    /// Builds the job's entry in `GET /jobs`.
    pub fn id_with_status(&self) -> Value {
        json!({ "id": self.id, "status": self.state })
    }

    /// Builds the job's entry in `GET /jobs/overview`. The job's process counts as its only task.
    pub fn overview(&self, now_ms: u64) -> Value {
        json!({
            "jid": self.id,
            "name": self.name,
            "jobType": "STREAMING",
            "schedulerType": "Default",
            "start-time": self.start_ms,
            "end-time": self.end_or_minus_one(),
            "duration": self.duration_ms(now_ms),
            "state": self.state,
            "last-modification": self.modified_ms,
            "tasks": self.tasks(),
            "pending-operators": 0,
        })
    }

    /// Builds the response to `GET /jobs/:jobid`. It has no vertices, because the job is a process and not a graph.
    pub fn details(&self, now_ms: u64) -> Value {
        let stamp = |state: &str| {
            let of_state = self.timestamps.iter().find(|(name, _)| name == state);
            of_state.map_or(0, |(_, ms)| *ms)
        };
        let timestamps: serde_json::Map<String, Value> =
            JOB_STATES.iter().map(|state| ((*state).to_owned(), json!(stamp(state)))).collect();
        let no_vertices: serde_json::Map<String, Value> =
            VERTEX_STATES.iter().map(|state| ((*state).to_owned(), json!(0))).collect();
        json!({
            "jid": self.id,
            "name": self.name,
            "isStoppable": false,
            "state": self.state,
            "job-type": "STREAMING",
            "schedulerType": "Default",
            "start-time": self.start_ms,
            "end-time": self.end_or_minus_one(),
            "duration": self.duration_ms(now_ms),
            "maxParallelism": -1,
            "now": now_ms,
            "timestamps": timestamps,
            "vertices": [],
            "status-counts": no_vertices,
            "plan": self.plan(),
            "pending-operators": 0,
        })
    }

    /// Builds the job's plan. It has no nodes, because the job is a process and not a graph.
    pub fn plan(&self) -> Value {
        json!({ "jid": self.id, "name": self.name, "type": "STREAMING", "nodes": [] })
    }

    fn tasks(&self) -> Value {
        let counted = match self.state.as_str() {
            "RUNNING" | "FAILING" => "running",
            "CANCELLING" => "canceling",
            "CANCELED" => "canceled",
            "FINISHED" => "finished",
            "FAILED" => "failed",
            "INITIALIZING" => "initializing",
            "RECONCILING" => "reconciling",
            _ => "created",
        };
        let mut tasks: serde_json::Map<String, Value> = TASK_COUNTS
            .iter()
            .map(|name| ((*name).to_owned(), json!(usize::from(*name == counted))))
            .collect();
        tasks.insert("total".to_owned(), json!(1));
        Value::Object(tasks)
    }
}

const TASK_COUNTS: [&str; 10] = [
    "running",
    "canceling",
    "canceled",
    "created",
    "scheduled",
    "deploying",
    "reconciling",
    "finished",
    "initializing",
    "failed",
];

const VERTEX_STATES: [&str; 10] = [
    "CREATED",
    "SCHEDULED",
    "DEPLOYING",
    "INITIALIZING",
    "RUNNING",
    "FINISHED",
    "CANCELING",
    "CANCELED",
    "FAILED",
    "RECONCILING",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_job_has_no_end() {
        let job = JobFacts {
            id: "a".repeat(32),
            name: "hello".to_owned(),
            state: "RUNNING".to_owned(),
            start_ms: 1_000,
            end_ms: None,
            modified_ms: 1_500,
            timestamps: vec![("RUNNING".to_owned(), 1_500)],
            parallelism: 1,
        };
        let overview = job.overview(3_000);
        assert_eq!(overview["end-time"], -1);
        assert_eq!(overview["duration"], 2_000);
        assert_eq!(overview["tasks"]["running"], 1);
        let details = job.details(3_000);
        assert_eq!(details["timestamps"]["RUNNING"], 1_500);
        assert_eq!(details["timestamps"]["FINISHED"], 0);
    }
}
