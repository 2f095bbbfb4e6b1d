//! Defines `/node/<node>` and `/node-drain/<node>`: the registration of a live process, and a request to drain it.

use std::collections::BTreeMap;

use kv_client::{Extra, Record};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use super::capability::Capabilities;
use super::security::SecurityStatus;
use super::settings::Settings;
use crate::record::Offer;
use crate::stored::{UnknownFields, is_default};

/// The role of a registered process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Serves the REST API.
    Dispatcher,
    /// A node, which stores packages and hosts JobMasters.
    Jobmaster,
}

/// One incarnation of a node, that is, one registration under its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeRef {
    /// The node's name.
    pub node: String,
    /// The create revision of `/node/<node>`.
    pub incarnation: Revision,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl NodeRef {
    /// Refers to the registration of `node` that was created at the revision `incarnation`.
    pub fn new(node: String, incarnation: Revision) -> Self {
        Self { node, incarnation, extra: UnknownFields::NONE }
    }
}

/// The registration of a live process, attached to its lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The process's roles. A dispatcher with `jobmanager.jobmaster.single.enable = false` has both.
    pub roles: Vec<Role>,
    /// For a dispatcher, the `HOST:PORT` of its REST API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rest_address: Option<String>,
    /// For a node, the `HOST:PORT` of its node API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_address: Option<String>,
    /// The number of slots, which limits the total parallelism of the node's jobs.
    #[serde(default)]
    pub slots: u32,
    /// The program's version.
    #[serde(default)]
    pub version: String,
    /// The Java that the node found, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub java: Option<String>,
    /// The Flink cluster that it can submit jobs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flink: Option<String>,
    /// The Flink installation whose client submits jobs. Without one, the JobManager runs main().
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flink_home: Option<String>,
    /// For a dispatcher, its value of `jobmanager.jobmaster.single.enable`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub single_enable: Option<bool>,
    /// The boot id, which is random for each process start. It distinguishes a process's own key from its
    /// predecessor's.
    pub boot: String,
    /// For a node, the random id of its work directory. It distinguishes a returning node from another node with
    /// the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_dir: Option<String>,
    /// When the process started.
    #[serde(default)]
    pub started_at_ms: u64,
    /// True once shutdown has begun: the node takes no new jobs and releases those that it has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// The capabilities that the node advertises.
    #[serde(default, skip_serializing_if = "Capabilities::has_nothing_to_store")]
    pub capabilities: Capabilities,
    /// The line of Flink for applications that state none, if the node runs applications.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flink_line: Option<String>,
    /// How the process protects its ports.
    #[serde(default, skip_serializing_if = "SecurityStatus::has_nothing_to_store")]
    pub security: SecurityStatus,
    /// Why the node cannot store packages and output, if it reports that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_problem: Option<String>,
    /// Why the node's jobs are less isolated than configured, if it reports that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation_warning: Option<String>,
    /// The uids of the process and of its jobs, which a cluster that is not secured serves. Replicas read it too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub accounts: Vec<u32>,
    /// What the node offers to jobs besides its slots.
    #[serde(default, skip_serializing_if = "Offer::has_nothing_to_store")]
    pub offer: Offer,
    /// The labels that runs can require: `node.labels`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    /// The public key for which dispatchers encrypt the secrets of the node's jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealing_key: Option<String>,
    /// The id under which a dispatcher promises not to evict jobs. Only one process at a time has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_id: Option<String>,
    /// The process's reconcilers that keep failing, each with the time at which that began.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failing_reconcilers: BTreeMap<String, u64>,
    /// The kinds of requests that an overloaded dispatcher is rejecting, such as `submissions, lists`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected_work: Option<String>,
    /// What the process has found wrong with itself: a line for each [`crate::record::Fault`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub faults: BTreeMap<String, String>,
    /// The process's values of the config keys that act on the whole cluster.
    #[serde(default, skip_serializing_if = "Settings::has_nothing_to_store")]
    pub settings: Settings,
    /// `https` if the REST API uses TLS. `rest_address` has no scheme.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rest_scheme: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Node {}

impl Node {
    /// The label that names a node's zone: the nodes that can fail together.
    pub(crate) const ZONE_LABEL: &str = "zone";

    /// Returns the witness id of a dispatcher. `instance` is the id of its locked directory, or else its boot id.
    pub fn witness_id_of(name: &str, instance: &str) -> String {
        format!("{name}/{instance}")
    }

    /// True for a node, which stores packages and runs jobs.
    pub fn runs_jobs(&self) -> bool {
        self.roles.contains(&Role::Jobmaster)
    }
    /// True if the process serves the REST API.
    pub fn is_dispatcher(&self) -> bool {
        self.roles.contains(&Role::Dispatcher)
    }

    /// Returns what messages call the process: `dispatcher` or `node`.
    pub fn noun(&self) -> &'static str {
        if self.is_dispatcher() { "dispatcher" } else { "node" }
    }

    /// Returns the base URL of a dispatcher's REST API, `http[s]://HOST:PORT[/PREFIX]`.
    pub fn rest_url(&self) -> Option<String> {
        let scheme = self.rest_scheme.as_deref().filter(|scheme| *scheme == "https").unwrap_or("http");
        self.rest_address.as_ref().map(|address| format!("{scheme}://{address}"))
    }

    /// Sets the address and scheme of the REST API from `[http[s]://]HOST:PORT[/PREFIX]`.
    pub fn set_rest_url(&mut self, url: &str) {
        let (scheme, address) = syntax::address::split_scheme(url).unwrap_or(("http", url));
        self.rest_address = Some(address.to_owned());
        self.rest_scheme = (scheme == "https").then(|| scheme.to_owned());
    }
}

/// An operator's request that a node take no new jobs and release those that may move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDrain {
    /// When the drain was requested.
    #[serde(default)]
    pub since_ms: u64,
    /// True if the node keeps the jobs that it has.
    #[serde(rename = "cordon", default, skip_serializing_if = "is_default")]
    pub is_cordon: bool,
    /// Until when batch jobs may stay, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// The same in steady time, which decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steady_deadline_ms: Option<u64>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for NodeDrain {}
