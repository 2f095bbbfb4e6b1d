//! Defines the response that lists or prunes the state directory.

use records::pruning::{StateRow, StateStatus};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The content of `engine.flink.state-dir`, and what needs it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct StateReport {
    /// The URL of the state directory.
    pub directory: String,
    /// The node that has read it.
    pub node: String,
    /// The selected entries, in the order of their paths.
    pub entries: Vec<StateRow>,
    /// The selected deployments that keep their checkpoints elsewhere, as messages for users.
    pub warnings: Vec<String>,
}

impl StateReport {
    /// Returns the entries that have this status.
    pub fn with_status(&self, status: StateStatus) -> impl Iterator<Item = &StateRow> {
        self.entries.iter().filter(move |row| row.status == status)
    }
}
