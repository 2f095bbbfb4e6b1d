//! Defines what an operator sees of jobs during an outage of the store, and after the loss of a node.

use std::collections::BTreeSet;

use records::JobId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request with this header accepts the last known records if the dispatcher cannot read the store.
pub const ACCEPT_STALE_HEADER: &str = "x-metastore-accept-stale";
/// Marks such a response, with the milliseconds for which the dispatcher has not read the store.
pub const STALE_HEADER: &str = "x-metastore-stale-ms";

/// The jobs that are running, as their nodes report them.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct OutageReport {
    /// For how long the dispatcher has not read the store, in milliseconds. Null while the store is available.
    pub stale_ms: Option<u64>,
    /// The nodes that were last registered.
    pub nodes: Vec<NodeJobs>,
}

impl OutageReport {
    /// Iterates over the running processes, each with its node.
    pub fn jobs(&self) -> impl Iterator<Item = (&NodeJobs, &RunningJob)> {
        self.nodes.iter().flat_map(|node| node.jobs.iter().map(move |job| (node, job)))
    }

    /// Returns the time until the first process is killed, if nothing changes.
    pub fn first_kill_in_ms(&self) -> Option<u64> {
        self.jobs().filter_map(|(node, job)| node.kills_in_ms(job)).min()
    }

    /// Describes what is unknown, and what kills jobs or would kill them.
    pub fn risks(&self) -> Vec<String> {
        let mut risks = Vec::new();
        for NodeJobs { node, error, promise_error, jobs, .. } in &self.nodes {
            if let Some(error) = error {
                risks.push(format!("the jobs of node {node} are unknown: {error}"));
            } else if let Some(error) = promise_error
                && jobs.iter().any(|job| job.deadline_in_ms.is_some())
            {
                risks.push(format!("node {node} is about to kill its jobs: {error}"));
            }
        }
        let witnesses: BTreeSet<_> =
            self.nodes.iter().flat_map(|node| &node.witnesses).map(String::as_str).collect();
        if !witnesses.is_empty() {
            risks.push(format!(
                "jobs are killed within seconds if their node stops, or loses contact with any of these dispatchers: {}",
                Vec::from_iter(witnesses).join(", ")
            ));
        }
        risks
    }
}

/// The running processes of one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct NodeJobs {
    /// The node's name.
    pub node: String,
    /// Why the node has not reported.
    pub error: Option<String>,
    /// Jobs on a session cluster are not listed, because they do not depend on the node.
    pub jobs: Vec<RunningJob>,
    /// The URLs of the dispatchers whose promises keep the jobs running.
    pub witnesses: BTreeSet<String>,
    /// Why the node's last request for promises has failed.
    pub promise_error: Option<String>,
}

impl NodeJobs {
    /// Returns the time until one of its processes is killed, if nothing changes. A kept job has no limit.
    pub fn kills_in_ms(&self, job: &RunningJob) -> Option<u64> {
        if self.promise_error.is_some() { job.deadline_in_ms } else { job.limit_in_ms }
    }
}

/// A running attempt of a job, or of one of its TaskManagers.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct RunningJob {
    /// The job's id. A TaskManager has that of its application.
    pub job: JobId,
    /// The name of the job's deployment, or else the trigger id of its run.
    pub name: String,
    /// `main`, `jobmanager` or `taskmanager-N`.
    pub process: String,
    /// The attempt's number.
    pub attempt: u32,
    /// The milliseconds until it is killed without another renewal or promise. Null with `on-lost-store: keep`.
    pub deadline_in_ms: Option<u64>,
    /// The milliseconds for which promises can keep it running without a renewal. Null with `on-lost-store: keep`.
    pub limit_in_ms: Option<u64>,
}

impl RunningJob {
    /// Describes an attempt without a deadline.
    pub fn new(job: JobId, name: String, process: String, attempt: u32) -> Self {
        Self { job, name, process, attempt, deadline_in_ms: None, limit_in_ms: None }
    }
}

/// The outcome of declaring a node dead.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct DeclaredDead {
    /// The jobs that have lost their owner, and start elsewhere if their restart strategy allows it.
    pub released: Vec<JobId>,
}
