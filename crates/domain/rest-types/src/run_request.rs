//! Defines the request and the response of `POST /run-async`.
//!
//! Clients serialize [`RunRequest`], and the OpenAPI document shows it. A dispatcher has its own parser, which also accepts the
//! other forms that Flink does.

use std::collections::BTreeMap;

use records::TriggerId;
use records::record::RunOptions;
use serde::{Deserialize, Serialize, Serializer};
use utoipa::ToSchema;

/// The fields of a run request. They can be sent as JSON, as query parameters or as form fields, and the JSON takes
/// precedence. In a query or form, a list is JSON or comma-separated, and an object is JSON. Flink's aliases
/// `entry-class`, `program-args` and `programArg` (a comma-separated list) are also accepted.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunRequest {
    /// The run's idempotency key: 1 to 64 visible ASCII characters. It can also be sent as the header
    /// `Idempotency-Key`. The server generates one if it is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trigger_id: Option<String>,
    /// The id or the `filename` of an uploaded JAR. Omit it if a JAR is attached, or to run the `entryClass` of one
    /// of the `packages`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jar_id: Option<String>,
    /// The class whose main() is run. Defaults to the entry class in the JAR's manifest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entry_class: Option<String>,
    /// The arguments of main() as one string, split at white space outside of quotes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program_args: Option<String>,
    /// The arguments of main() as a list. Use it instead of `programArgs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program_args_list: Option<Vec<String>>,
    /// The job's parallelism, which is the number of slots that it takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parallelism: Option<u32>,
    /// The job id: 32 hexadecimal digits. The server generates one if it is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
    /// Additional packages for the class path, each as `NAME:VERSION`, or as `NAME` for the latest version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packages: Option<Vec<String>>,
    /// An alias of `packages`. If both are set, they must be equal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class_paths: Option<Vec<String>>,
    /// The savepoint from which the job restores its state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub savepoint_path: Option<String>,
    /// Whether to skip savepoint state that the job cannot restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_non_restored_state: Option<bool>,
    /// The ownership mode of the savepoint: CLAIM, NO_CLAIM or LEGACY.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_mode: Option<String>,
    /// An alias of `restoreMode`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim_mode: Option<String>,
    /// The job's configuration, such as its engine and restart strategy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flink_configuration: Option<BTreeMap<String, String>>,
    /// What the submitter states beyond Flink's request.
    // Only the options that are set are sent, because an earlier release rejects those that it does not know.
    #[serde(flatten, serialize_with = "stated")]
    pub options: RunOptions,
}

fn stated<S: Serializer>(options: &RunOptions, serializer: S) -> Result<S::Ok, S::Error> {
    options.stated().serialize(serializer)
}

/// The response to an accepted run request.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Triggered {
    /// The run's trigger id.
    #[schema(value_type = String)]
    pub request_id: TriggerId,
    /// Keys of `flinkConfiguration` that are probably mistakes. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Triggered {
    /// The response header that marks a retry of a run that was already admitted.
    pub const REPLAYED: &str = "idempotency-replayed";
}
