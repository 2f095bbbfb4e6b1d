//! Defines the responses about processes: their registrations, their packages and their reconcilers.

use std::collections::BTreeMap;

use records::health::{FLINK_PROBE, WITNESS_PROBE};
use records::packages::NodePackage;
use records::record::{Capabilities, Enforcement, Node, NodeRef, Resources, Role};
use serde::{Deserialize, Serialize};
use server_runtime::LastResult;
use utoipa::ToSchema;

/// A list of dispatchers and nodes.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Nodes {
    /// The processes that hold a lease.
    pub nodes: Vec<NodeRow>,
}

impl From<Vec<NodeRow>> for Nodes {
    fn from(nodes: Vec<NodeRow>) -> Self {
        Self { nodes }
    }
}

/// A live dispatcher or node.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct NodeRow {
    /// The process's `node.name`.
    pub node: String,
    /// `dispatcher`, `jobmaster` or both.
    #[schema(value_type = Vec<String>)]
    pub roles: Vec<Role>,
    /// Always true.
    pub alive: bool,
    /// Whether the node is drained or cordoned, and so gets no new jobs.
    pub draining: bool,
    /// Whether the node is only cordoned, and so keeps the jobs that it has.
    pub cordoned: bool,
    /// The number of packages that other nodes have yet to copy from a drained node. The node may leave for good when
    /// this is 0 and it has no jobs.
    pub awaited_packages: u64,
    /// The store revision at which the process registered. It increases with each registration.
    pub incarnation: i64,
    /// The `HOST:PORT` of a dispatcher's REST API.
    pub rest_address: Option<String>,
    /// The base URL of a dispatcher's REST API, with the scheme.
    pub rest_url: Option<String>,
    /// The `HOST:PORT` of a node's node API.
    pub node_address: Option<String>,
    /// The node's number of slots.
    pub slots: u64,
    /// The number of free slots.
    pub free_slots: u64,
    /// What the node's jobs may take together.
    pub capacity: Resources,
    /// What the jobs take that it owns or that are placed on it.
    pub used: Resources,
    /// The labels that runs can require: `node.labels`.
    pub labels: BTreeMap<String, String>,
    /// How it enforces the limits of jobs.
    pub enforcement: Enforcement,
    /// The Metastore version that the process runs.
    pub version: String,
    /// The features that not every process has, and that jobs can require.
    #[schema(value_type = Vec<String>)]
    pub capabilities: Capabilities,
    /// The Java installation that the node found.
    pub java: Option<String>,
    /// What the process has found wrong with itself, by kind: `java`, `flink-LINE`, `flink-client`, `plugin-LINE` or
    /// `nodes-unreachable`. Each value has the cause and the remedy.
    #[serde(default)]
    pub faults: BTreeMap<String, String>,
    /// A dispatcher's `jobmanager.jobmaster.single.enable`.
    pub single_enable: Option<bool>,
    /// The start time of the process, in milliseconds since the Unix epoch.
    pub started_at: u64,
}

impl NodeRow {
    /// Describes the registration `of`, whose record is `node`.
    pub fn new(of: NodeRef, node: Node, draining: bool, used: Resources) -> Self {
        Self {
            capacity: node.capacity(),
            used,
            labels: node.labels.clone(),
            enforcement: node.offer.enforcement.clone(),
            free_slots: node.capacity().minus(used).slots,
            node: of.node,
            alive: true,
            draining,
            cordoned: false,
            awaited_packages: 0,
            incarnation: of.incarnation,
            rest_url: node.rest_url(),
            capabilities: node.capabilities.without_retired(),
            faults: node.faults.clone(),
            roles: node.roles,
            rest_address: node.rest_address,
            node_address: node.node_address,
            slots: node.slots.into(),
            version: node.version,
            java: node.java,
            single_enable: node.single_enable,
            started_at: node.started_at_ms,
        }
    }
}

/// The packages of a node, from the store's records and from the node's disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct NodePackages {
    /// The node's name.
    pub node: String,
    /// ALIVE, UNREACHABLE (registered but not responding) or OFFLINE.
    pub status: String,
    /// The packages, ordered by name and version.
    pub packages: Vec<NodePackage>,
    /// The reason why the node's disk could not be listed.
    pub disk_error: Option<String>,
}

/// The recent activity of the reconcilers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Reconcilers {
    /// One row for each reconciler of each process.
    pub reconcilers: Vec<ReconcilerRow>,
    /// The processes that did not respond. Absent with `local`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<Vec<Unreachable>>,
}

impl Reconcilers {
    /// Reports the reconcilers of this process only.
    pub fn local(results: Vec<LastResult>) -> Self {
        let rows = results.into_iter().map(|result| ReconcilerRow { node: None, result });
        Self { reconcilers: rows.collect(), unreachable: None }
    }

    /// Returns why nodes cannot reach their Flink cluster, by node name.
    pub fn flink_errors(&self) -> BTreeMap<String, String> {
        self.errors_of(FLINK_PROBE)
    }

    /// Returns why nodes would get no promises during an outage of the store, by node name.
    pub fn witness_errors(&self) -> BTreeMap<String, String> {
        self.errors_of(WITNESS_PROBE)
    }

    /// Returns the last error of each reconciler that has had one, by the names of its process and of the reconciler.
    pub fn last_errors(&self) -> BTreeMap<(String, String), String> {
        let error = |ReconcilerRow { node, result }: &ReconcilerRow| {
            Some(((node.clone()?, result.name.clone()), result.last_error.as_ref()?.text.clone()))
        };
        self.reconcilers.iter().filter_map(error).collect()
    }

    fn errors_of(&self, probe: &str) -> BTreeMap<String, String> {
        let probes = self.reconcilers.iter().filter(|row| row.result.name == probe);
        let error = |row: &ReconcilerRow| {
            // The last error stays in a row after later rounds have succeeded.
            let error =
                row.result.last_error.as_ref().filter(|error| Some(error.at) == row.result.last_run)?;
            Some((row.node.clone()?, error.text.clone()))
        };
        probes.filter_map(error).collect()
    }

    /// Adds the local report of a process, or the error of the request for it.
    pub fn add(&mut self, node: &str, role: &str, report: Result<Self, String>) {
        let unreachable = self.unreachable.get_or_insert_default();
        match report {
            Ok(report) => {
                let named = |row: ReconcilerRow| ReconcilerRow { node: Some(node.to_owned()), ..row };
                self.reconcilers.extend(report.reconcilers.into_iter().map(named));
            }
            Err(error) => {
                unreachable.push(Unreachable { node: node.to_owned(), role: role.to_owned(), error })
            }
        }
    }
}

/// The status of one reconciler in one process.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ReconcilerRow {
    /// The name of the process. Absent with `local`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The reconciler's rounds.
    #[serde(flatten)]
    pub result: LastResult,
}

/// A process that did not respond.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Unreachable {
    /// The name of the process.
    pub node: String,
    /// `dispatcher` or `server`.
    pub role: String,
    /// The error of the request to the process.
    pub error: String,
}

#[cfg(test)]
mod tests {
    use server_runtime::rounds::LastError;

    use super::*;

    #[test]
    fn only_a_current_failure_of_the_flink_probe_counts() {
        let mut all = Reconcilers::default();
        for (node, name, at) in [("a", FLINK_PROBE, 9), ("b", FLINK_PROBE, 8), ("c", "packages", 9)] {
            let last_error = Some(LastError { at, text: "refused".into() });
            let result =
                LastResult { name: name.into(), last_run: Some(9), last_error, ..LastResult::default() };
            all.add(node, "server", Ok(Reconcilers::local(vec![result])));
        }
        assert_eq!(all.flink_errors(), BTreeMap::from([("a".into(), "refused".into())]));
    }
}
