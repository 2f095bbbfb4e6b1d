//! Describes the request and response bodies of `/run-async`.

use serde::Serialize;
use utoipa::ToSchema;

/// The fields of a run request. They can be sent as JSON, as query parameters or as form fields, and the JSON takes
/// precedence. In a query or form, a list is JSON or comma-separated, and an object is JSON. Flink's aliases
/// `entry-class`, `program-args` and `programArg` (a comma-separated list) are also accepted.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunRequest {
    /// The run's idempotency key: 1 to 64 visible ASCII characters. It can also be sent as the header
    /// `Idempotency-Key`. The server generates one if it is absent.
    #[schema(required = false)]
    pub trigger_id: Option<String>,
    /// The id or the `filename` of an uploaded JAR. Omit it if a JAR is attached.
    #[schema(required = false)]
    pub jar_id: Option<String>,
    /// The class whose main() is run. Defaults to the entry class in the JAR's manifest.
    #[schema(required = false)]
    pub entry_class: Option<String>,
    /// The arguments of main() as one string, split at white space outside of quotes.
    #[schema(required = false)]
    pub program_args: Option<String>,
    /// The arguments of main() as a list. Use it instead of `programArgs`.
    #[schema(required = false)]
    pub program_args_list: Option<Vec<String>>,
    /// The job's parallelism, which is the number of slots that it takes.
    #[schema(required = false)]
    pub parallelism: Option<i32>,
    /// The job id: 32 hexadecimal digits. The server generates one if it is absent.
    #[schema(required = false)]
    pub job_id: Option<String>,
    /// Additional packages for the class path, each as `NAME:VERSION`, or as `NAME` for the latest version.
    #[schema(required = false)]
    pub packages: Option<Vec<String>>,
    /// An alias of `packages`. If both are set, they must be equal.
    #[schema(required = false)]
    pub class_paths: Option<Vec<String>>,
    /// The savepoint from which the job restores its state.
    #[schema(required = false)]
    pub savepoint_path: Option<String>,
    /// Whether to skip savepoint state that the job cannot restore.
    #[schema(required = false)]
    pub allow_non_restored_state: Option<bool>,
    /// The ownership mode of the savepoint: CLAIM, NO_CLAIM or LEGACY.
    #[schema(required = false)]
    pub restore_mode: Option<String>,
    /// An alias of `restoreMode`.
    #[schema(required = false)]
    pub claim_mode: Option<String>,
    /// The job's configuration, such as its engine and restart strategy.
    #[schema(required = false)]
    pub flink_configuration: Option<std::collections::BTreeMap<String, String>>,
}

/// A run request with an attached JAR. The JAR is the only file part and can have any field name. The other fields are
/// JSON in the part `request`, or text parts named after them.
#[derive(Debug, ToSchema)]
pub struct RunForm {
    /// The JAR to run.
    #[schema(value_type = String, content_media_type = "application/java-archive", required = false)]
    pub jarfile: Vec<u8>,
    /// The fields of the run request.
    #[schema(required = false)]
    pub request: Option<RunRequest>,
}

/// The response to an accepted run request.
#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct Triggered {
    /// The run's trigger id.
    pub request_id: String,
}

/// A run in the list of runs.
#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct RunRow {
    /// The run's trigger id.
    pub request_id: String,
    /// Whether the run has completed.
    pub status: QueueStatus,
}

/// The status of a run, in Flink's format for asynchronous operations.
#[derive(Debug, ToSchema)]
pub struct QueueStatus {
    /// IN_PROGRESS or COMPLETED.
    pub id: String,
}

/// The status and result of a run.
#[derive(Debug, ToSchema)]
pub struct RunStatus {
    /// Whether the run has completed.
    pub status: QueueStatus,
    /// The result, or null until the run is COMPLETED: `{"jobid": ..}` or `{"failure-cause": {"class": ..,
    /// "stack-trace": ..}}`.
    pub operation: Option<serde_json::Value>,
    /// The details of the run and its job.
    pub run: RunFacts,
}

/// A completed run whose details have expired (`run.retention`).
#[derive(Debug, ToSchema)]
pub struct RunGone {
    /// A message with the run's result and completion time.
    pub errors: Vec<String>,
    /// Always COMPLETED.
    pub status: QueueStatus,
    /// The run's result.
    pub operation: serde_json::Value,
    /// Only `phase`, `jobid`, `completed-at` and `created-by` remain.
    pub run: RunFacts,
}

/// The details of a run and its job.
#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct RunFacts {
    /// ACCEPTED, STAGING, LAUNCHING, SUBMITTED or COMPLETED.
    pub phase: String,
    /// The id of the run's job.
    pub jobid: String,
    /// The completion time, in milliseconds since the Unix epoch.
    pub completed_at: Option<u64>,
    /// The store revision of this response. Pass it as `revision` with `wait` to wait for the next change.
    #[schema(required = false)]
    pub revision: Option<i64>,
    /// The dispatcher that owns the run while it is in progress.
    #[schema(required = false)]
    pub owner: Option<String>,
    /// The job's state, such as RUNNING or FINISHED.
    #[schema(required = false)]
    pub job_state: Option<String>,
    /// The node that owns the job.
    #[schema(required = false)]
    pub job_node: Option<String>,
    /// The epoch of the job's current owner.
    #[schema(required = false)]
    pub job_epoch: Option<i64>,
    /// The number of attempts so far.
    #[schema(required = false)]
    pub attempts: Option<u32>,
    /// The reason why the run is waiting or, once it has completed, why its job is.
    #[schema(required = false)]
    pub waiting: Option<String>,
    /// The `class` and `stack-trace` of a main() that failed after it submitted its job to a Flink cluster. If it is
    /// set, the run has failed, even if its result is a job id.
    #[schema(required = false)]
    pub main_failure: Option<serde_json::Value>,
    /// The admission time, in milliseconds since the Unix epoch.
    #[schema(required = false)]
    pub accepted_at: Option<u64>,
    /// The dispatcher that admitted the run.
    #[schema(required = false)]
    pub accepted_by: Option<String>,
    /// The package that contains the run's JAR, as `NAME:VERSION`.
    #[schema(required = false)]
    pub program: Option<String>,
    /// The packages on the class path, as `NAME:VERSION`, with the versions that were resolved at admission.
    #[schema(required = false)]
    pub packages: Option<Vec<String>>,
    /// The paths from which the latest attempt's `stdout` and `stderr` can be read.
    #[schema(required = false)]
    pub output: Option<serde_json::Value>,
}

/// A deleted run whose job is still being cancelled.
#[derive(Debug, ToSchema)]
pub struct Cancelling {
    /// Always `cancelling`.
    pub status: String,
    /// The id of the run's job.
    pub jobid: String,
}
