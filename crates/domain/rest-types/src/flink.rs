//! Defines the response about the Flink clusters that elect their leader in the store.

use records::keys::FlinkLeaderKey;
use records::{Rejection, Scope, View};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The Flink clusters that have a leader.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct FlinkClusters {
    /// One row for each cluster, ordered by id.
    pub clusters: Vec<FlinkClusterRow>,
}

/// The leading JobManager of one cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct FlinkClusterRow {
    /// The cluster's `high-availability.cluster-id`.
    pub id: String,
    /// The URL of the leader's REST API; null for a moment after an election.
    pub leader: Option<String>,
    /// The leader's Flink version.
    pub version: String,
    /// When it was elected, in Unix milliseconds by its own clock.
    pub elected_at_ms: u64,
}

impl FlinkClusters {
    /// Selects the records that [`Self::of`] reads.
    pub fn scope() -> Scope {
        Scope::default().and_all::<FlinkLeaderKey>()
    }

    /// Lists the leaders in a view.
    pub fn of(view: &View) -> Result<Self, Rejection> {
        let rows = view.all::<FlinkLeaderKey>()?.into_iter().map(|(key, leader)| FlinkClusterRow {
            id: key.cluster,
            elected_at_ms: leader.since_ms,
            leader: leader.value.rest,
            version: leader.value.flink,
        });
        Ok(Self { clusters: rows.collect() })
    }
}
