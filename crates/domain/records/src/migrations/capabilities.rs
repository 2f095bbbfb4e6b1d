//! Sets aside the names of former capabilities when a set is decoded.
//!
//! Every process has those capabilities, but stored jobs and templates may still require them.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer};

use crate::record::{Capabilities, Node};

const RETIRED: [&str; 28] = [
    "autoscaling",
    "calendar",
    "cordon",
    "deployments",
    "earlier-state",
    "environment",
    "file-modes",
    "files",
    "graphs",
    "identities",
    "indexes",
    "jar-launch",
    "jvm-options",
    "ledgers",
    "package-classes",
    "package-notices",
    "placement",
    "pruning",
    "replacements",
    "resources",
    "samples",
    "schedules",
    "secrets",
    "spread-copies",
    "standby",
    "start-state",
    "teams",
    "yielding-standbys",
];

impl<'de> Deserialize<'de> for Capabilities {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut names = BTreeSet::<String>::deserialize(deserializer)?;
        let retired = RETIRED.into_iter().filter(|name| names.remove(*name)).collect();
        Ok(Self { names, retired })
    }
}

impl Node {
    /// Advertises the retired names that release 0.7.0 checks. Without them, it would reject backfills, would not ask the node
    /// for a deployment's earlier state, and would place no class of a package on it. Set the roles first.
    pub fn advertise_retired(&mut self) {
        let mut retired = Vec::new();
        if self.is_dispatcher() {
            retired.push("ledgers");
        }
        if self.runs_jobs() {
            retired.extend(["earlier-state", "package-classes"]);
        }
        self.capabilities.retired = retired;
    }
}
