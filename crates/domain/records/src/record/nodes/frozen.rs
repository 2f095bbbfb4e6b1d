//! Defines `/cluster-frozen/<cluster id>`: the marker of a restored cluster, in which no node can register.

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

/// `/cluster-frozen/<cluster id>`: marks a store that was restored from a snapshot. Its runs and jobs are as old as the
/// snapshot, so nothing is placed, adopted or garbage collected until an operator unfreezes the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frozen {
    /// When the store was restored, in Unix milliseconds.
    pub since_ms: u64,
    /// The revision of the snapshot.
    pub snapshot_revision: i64,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Frozen {}
