//! Defines the `Invariant` trait and its input, a `Step`. A step is one tick of the simulator. After each tick, every
//! invariant receives the replicas' new state, their previous state, and the changes to their logs.

use std::collections::BTreeMap;

use kv_types::Revision;

use super::ledger::{Conflict, Ledger};
use super::mirror::{LogEffects, LogMirror};
use super::view::{ClusterView, ReplicaId, ReplicaView};

/// A safety property that is checked after every step.
pub(crate) trait Invariant {
    /// Returns the name under which violations are reported, such as `election-safety`.
    fn name(&self) -> &'static str;

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>);
}

/// The cluster's state before and after one step.
pub(crate) struct Step<'a> {
    pub view: &'a ClusterView, // The replicas after the step.
    /// A copy of each replica's log after the step, with checksums in place of payloads.
    pub logs: &'a BTreeMap<ReplicaId, LogMirror>,
    /// Each replica's state before the step. For a replica that was down, this is the state when it last ran.
    pub before: &'a BTreeMap<ReplicaId, LastSeen>,
    /// The entries that the step appended, truncated or lost. Only replicas whose log changed are listed.
    pub log_effects: &'a BTreeMap<ReplicaId, LogEffects>,
    /// The cluster's committed log: every entry that any replica has committed so far.
    pub ledger: &'a Ledger,
    /// Entries that a replica committed in this step, although `ledger` has a different entry at the same index.
    pub conflicts: &'a [Conflict],
}

/// The fields of a [`ReplicaView`] that are compared between steps.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastSeen {
    pub incarnation: u64, // The number of times that the replica's process has started.
    pub term: u64,
    pub vote: Option<ReplicaId>,
    pub is_leader: bool,
    pub committed: u64,
    pub applied: u64,
    pub purged: u64,
    /// The number of times that fault injection has damaged the replica's log files.
    pub damage_count: u64,
    /// The log index of the newest checkpoint (Raft snapshot).
    pub checkpoint: u64,
    pub revision: Revision,
    pub lease_time_ms: u64, // The replicated clock that expires leases.
}

impl LastSeen {
    /// Copies the replica's current state. If the replica is down, clears `is_leader` and keeps the other fields.
    pub(crate) fn update(&mut self, replica: &ReplicaView) {
        if !replica.alive {
            self.is_leader = false;
            return;
        }
        *self = Self {
            incarnation: replica.incarnation,
            term: replica.term,
            vote: replica.vote,
            is_leader: replica.is_leader,
            committed: replica.committed,
            applied: replica.applied,
            purged: replica.purged,
            damage_count: replica.damage_count,
            checkpoint: replica.checkpoint,
            revision: replica.revision,
            lease_time_ms: replica.lease_time_ms,
        };
    }
}

impl<'a> Step<'a> {
    /// Returns the replicas whose process is running after the step.
    pub(crate) fn alive(&self) -> impl Iterator<Item = &'a ReplicaView> + use<'a> {
        self.view.replicas.iter().filter(|replica| replica.alive)
    }

    /// Returns the replica's state before the step, or `None` if its process has restarted since then.
    pub(crate) fn before_unless_restarted(&self, replica: &ReplicaView) -> Option<&LastSeen> {
        self.before.get(&replica.id).filter(|last_seen| last_seen.incarnation == replica.incarnation)
    }
}
