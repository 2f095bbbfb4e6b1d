//! Defines [`Inspect`], which reports on the store itself: its members, alarms and leases.

use std::time::Duration;

use async_trait::async_trait;
use cluster_clock::{Query, Verdict};
use kv_types::LeaseId;

use crate::kv::{KvError, Usage};

/// Read-only calls for status pages. [`crate::Kv::inspect`] returns an implementation.
#[async_trait]
pub trait Inspect: Send + Sync {
    /// Asks every member for its status, and waits up to `timeout` for each step. It needs no quorum.
    async fn members(&self, timeout: Duration) -> Result<Vec<Member>, KvError>;
    /// Returns the number of voters, as one member knows it.
    async fn voters(&self) -> Result<usize, KvError> {
        Ok(self.members(Duration::from_secs(1)).await?.iter().filter(|member| member.is_voter).count())
    }
    /// Returns the active alarms.
    async fn alarms(&self) -> Result<Vec<Alarm>, KvError>;
    /// Returns the ids of all leases. A secured store denies this to dispatchers and nodes.
    async fn leases(&self) -> Result<Vec<LeaseId>, KvError>;
    /// Compares a clock with the cluster's. Returns `None` if the store does not do that.
    async fn compare_clocks(&self, _query: Query) -> Result<Option<Verdict>, KvError> {
        Ok(None)
    }
}

/// One member of the store.
#[derive(Debug, Clone)]
pub struct Member {
    /// The member id.
    pub id: u64,
    /// The name, which is empty until the member has started.
    pub name: String,
    /// The first of its client URLs.
    pub url: Option<String>,
    /// False for a learner.
    pub is_voter: bool,
    /// Its own report, or why it gave none.
    pub status: Result<MemberStatus, String>,
}

/// What a member reports about itself.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    /// The id of the leader that it knows.
    pub leader: Option<u64>,
    /// The index of the last log entry that it has applied.
    pub applied: u64,
    /// The version of its binary.
    pub version: String,
    /// Its size and its quota, which is 0 if it reports none.
    pub usage: Usage,
    /// The alarms and failures that it lists.
    pub errors: Vec<String>,
    /// Its Raft term.
    pub term: u64,
    /// The cluster's feature level as it knows it, or 0 from etcd.
    pub feature_level: u64,
    /// How it protects its ports, as JSON. etcd does not report that.
    pub security: Option<String>,
    /// Its values of the config keys that act on the whole cluster, as JSON.
    pub settings: Option<String>,
    /// The kinds of requests that it is rejecting, while it is overloaded.
    pub rejected_work: Option<String>,
}

impl MemberStatus {
    /// Returns why the member cannot serve. `cluster_serves` is whether any member serves linearizable reads.
    pub fn problem(&self, cluster_serves: bool) -> Option<String> {
        etcd_api::status::member_problem(&self.errors, cluster_serves)
    }

    /// Describes the damage on the member's disk that it has not repaired.
    pub fn damage(&self) -> Option<String> {
        etcd_api::status::member_damage(&self.errors)
    }
}

/// An active alarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarm {
    /// The id of the member that raised it.
    pub member: u64,
    /// `NOSPACE` or `CORRUPT`. An alarm of a later release is `NONE`.
    pub kind: &'static str,
}
