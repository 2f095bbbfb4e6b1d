//! Defines `/node/<node>` and `/node-drain/<node>`: the registration of a live process, and a request to drain it.

use std::collections::BTreeMap;

use kv_client::Extra;
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use super::capability::Capabilities;
use super::security::SecurityStatus;
use super::settings::Settings;
use crate::record::Offer;
use crate::record::fields::fields;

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
}

/// The registration of a live process, attached to its lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

fields!(Node {
    /// Returns the capabilities that the node advertises.
    "capabilities": Capabilities => pub capabilities, pub(in crate::record) set_capabilities;
    /// Returns the line of Flink for applications that state none, if the node runs applications.
    "flink_line": Option<&str> => pub flink_line, pub set_flink_line;
    /// Returns how the process protects its ports.
    "security": SecurityStatus => pub security, pub set_security(&SecurityStatus);
    /// Returns why the node cannot store packages and output, if it reports that.
    "disk_problem": Option<&str> => pub disk_problem, pub set_disk_problem;
    /// Returns why the node's jobs are less isolated than configured, if it reports that.
    "isolation_warning": Option<&str> => pub isolation_warning, pub set_isolation_warning;
    /// Returns the uids of the process and of its jobs, which a cluster that is not secured serves. Replicas read it too.
    "accounts": Vec<u32> => pub accounts, pub set_accounts;
    /// Returns what the node offers to jobs besides its slots.
    "offer": Offer => pub offer, pub set_offer(&Offer);
    /// Returns the labels that runs can require: `node.labels`.
    "labels": BTreeMap<String, String> => pub labels, pub set_labels(&BTreeMap<String, String>);
    /// Returns the public key for which dispatchers encrypt the secrets of the node's jobs.
    "sealing_key": Option<&str> => pub sealing_key, pub set_sealing_key;
    /// Returns the id under which a dispatcher promises not to evict jobs. Only one process at a time has it.
    "witness_id": Option<&str> => pub witness_id, pub set_witness_id;
    /// Returns the process's reconcilers that keep failing, each with the time at which that began.
    "failing_reconcilers": BTreeMap<String, u64> => pub failing_reconcilers, pub(crate) set_failing_reconcilers(&BTreeMap<String, u64>);
    /// Returns the kinds of requests that an overloaded dispatcher is rejecting, such as `submissions, lists`.
    "rejected_work": Option<&str> => pub rejected_work, pub(crate) set_rejected_work;
    /// Returns what the process has found wrong with itself: a line for each [`super::fault::Fault`].
    "faults": BTreeMap<String, String> => pub faults, pub set_faults(&BTreeMap<String, String>);
    /// Returns the process's values of the config keys that act on the whole cluster.
    "settings": Settings => pub settings, pub set_settings(&Settings);
    /// `https` if the REST API uses TLS. `rest_address` has no scheme.
    "rest_scheme": Option<&str> => rest_scheme, set_rest_scheme;
});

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
        let scheme = self.rest_scheme().filter(|scheme| *scheme == "https").unwrap_or("http");
        self.rest_address.as_ref().map(|address| format!("{scheme}://{address}"))
    }

    /// Sets the address and scheme of the REST API from `[http[s]://]HOST:PORT[/PREFIX]`.
    pub fn set_rest_url(&mut self, url: &str) {
        let (scheme, address) = syntax::address::split_scheme(url).unwrap_or(("http", url));
        self.rest_address = Some(address.to_owned());
        self.set_rest_scheme((scheme == "https").then_some(scheme));
    }
}

/// An operator's request that a node take no new jobs and release those that may move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDrain {
    /// When the drain was requested.
    #[serde(default)]
    pub since_ms: u64,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

fields!(NodeDrain {
    /// True if the node keeps the jobs that it has.
    "cordon": bool => pub is_cordon, pub(crate) set_cordon;
    /// Returns until when batch jobs may stay, in Unix milliseconds.
    "deadline_ms": Option<u64> => pub deadline_ms, pub(crate) set_deadline_ms;
    /// The same in steady time, which decides.
    "steady_deadline_ms": Option<u64> => pub(crate) steady_deadline_ms, pub(crate) set_steady_deadline_ms;
});
