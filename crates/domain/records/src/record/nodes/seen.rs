//! Defines `/node-seen/<node>`: what the cluster remembers of a process after its registration is gone.

use kv_client::{Extra, Record};
use kv_types::LeaseId;
use serde::{Deserialize, Serialize};

use super::node::{Node, Role};
use super::settings::Settings;

/// The last registration under a node name. [`crate::nodes::departed`] describes its life cycle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSeen {
    /// The process's roles.
    pub roles: Vec<Role>,
    /// The boot id of the process that registered.
    pub boot: String,
    /// For a dispatcher, the `HOST:PORT` of its REST API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rest_address: Option<String>,
    /// For a node, the `HOST:PORT` of its node API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_address: Option<String>,
    /// The program's version.
    #[serde(default)]
    pub version: String,
    /// When the process started.
    #[serde(default)]
    pub started_at_ms: u64,
    /// True if the process shut down cleanly.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// When the process shut down, or when a dispatcher noticed that its registration was gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_at_ms: Option<u64>,
    /// Set if the process has left its name to the next one on its work directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reservation: Option<Reservation>,
    /// The process's settings that decide what is deleted. They stay in effect while it restarts.
    #[serde(default, skip_serializing_if = "Settings::has_nothing_to_store")]
    pub settings: Settings,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

/// Keeps a name for the work directory with this id, while the lease lives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reservation {
    pub work_dir: String,
    pub lease: LeaseId,
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for NodeSeen {}

impl NodeSeen {
    pub(crate) fn reserved(&self, work_dir: String, lease: LeaseId) -> Self {
        Self { reservation: Some(Reservation { work_dir, lease, extra: Extra::default() }), ..self.clone() }
    }

    pub(crate) fn of(node: &Node) -> Self {
        Self {
            roles: node.roles.clone(),
            boot: node.boot.clone(),
            rest_address: node.rest_address.clone(),
            node_address: node.node_address.clone(),
            version: node.version.clone(),
            started_at_ms: node.started_at_ms,
            stopped: false,
            left_at_ms: None,
            reservation: None,
            settings: node.settings.clone().of_deletions(),
            extra: Extra::default(),
        }
    }
}
