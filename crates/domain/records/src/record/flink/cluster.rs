//! Defines the records of requests that were forwarded to a Flink cluster, and of a Flink cluster's leader.

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::record::owned::{Ownership, impl_owned};
use crate::stored::{is_default, or_default};

/// An asynchronous operation that a dispatcher forwarded to a Flink cluster: a savepoint, Flink checkpoint or stop
/// under `/flink-operation/<jobId>/<triggerId>`, or a savepoint disposal under `/flink-disposal/<triggerId>`.
///
/// Its lease lasts as long as Flink keeps the result. If the record exists but Flink does not know the operation, it
/// was therefore lost in a JobManager failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlinkOperation {
    /// The path of the request.
    pub path: String,
    /// The body of the request, including the trigger id.
    pub body: String,
    /// Flink's response once the operation has completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The trigger id on the Flink cluster, if the operation was sent again and got a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<String>,
    /// The lease that this record is attached to.
    pub lease: i64,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for FlinkOperation {}

/// `/flink-job/<jobId>`: the creator of a job that was sent to a Flink cluster with `POST /jobs` and so has no run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlinkJob {
    /// When Flink accepted the job.
    pub submitted_at_ms: u64,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for FlinkJob {}
impl_owned!(FlinkJob);

/// `/flink-leader/<clusterId>`: the JobManager that leads a Flink cluster. `integrations/flink-ha` writes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlinkLeader {
    /// Flink's leader session id, which changes with each election.
    pub session: String,
    /// The JobManager's Flink version.
    pub flink: String,
    /// When it was elected, by its own clock.
    pub since_ms: u64,
    /// The URL of its REST API, which it publishes shortly after the election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rest: Option<String>,
    /// The epoch in which its node has started the JobManager of an application.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    /// True once the JobManager of an application has done all that it may do while its job is held back.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "is_default")]
    pub awaits_release: bool,
    /// Fields added by newer releases.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for FlinkLeader {}
