//! Defines the `Invariant` trait and its input: the cluster before and after one step.

use std::collections::BTreeMap;

use meta_types::Revision;

use super::ledger::{Conflict, Ledger};
use super::mirror::{LogEffects, LogMirror};
use super::view::{ClusterView, ReplicaId, ReplicaView};

/// A safety property that is checked after every step.
pub trait Invariant {
    /// Its name, as violations carry it.
    fn name(&self) -> &'static str;

    /// Adds a message to `violations` for each violation in this step.
    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>);
}

/// The cluster's state around one simulation step.
pub struct Step<'a> {
    /// The replicas after the step.
    pub view: &'a ClusterView,
    /// The logs after the step.
    pub logs: &'a BTreeMap<ReplicaId, LogMirror>,
    /// Each replica's state when it was last seen alive before the step.
    pub before: &'a BTreeMap<ReplicaId, LastSeen>,
    /// The effects on each log that changed in the step.
    pub log_effects: &'a BTreeMap<ReplicaId, LogEffects>,
    /// Every entry that was ever committed.
    pub ledger: &'a Ledger,
    /// Committed entries that differ from the ledger's.
    pub conflicts: &'a [Conflict],
}

/// The fields of a [`ReplicaView`] that are compared between steps.
#[derive(Debug, Clone, Default)]
pub struct LastSeen {
    /// How often the replica was started.
    pub incarnation: u64,
    pub term: u64,
    pub vote: Option<ReplicaId>,
    pub is_leader: bool,
    pub committed: u64,
    pub applied: u64,
    pub purged: u64,
    pub damage_count: u64,
    pub checkpoint: u64,
    pub revision: Revision,
    pub lease_time_ms: u64,
}

impl LastSeen {
    /// Copies a running replica's state. A replica that is down keeps its last state, but is no longer a leader.
    pub fn update(&mut self, replica: &ReplicaView) {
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
    /// The replicas that run.
    pub fn alive(&self) -> impl Iterator<Item = &'a ReplicaView> + use<'a> {
        self.view.replicas.iter().filter(|replica| replica.alive)
    }

    /// Returns the replica's previous state, unless it has restarted since.
    pub fn before_unless_restarted(&self, replica: &ReplicaView) -> Option<&LastSeen> {
        self.before.get(&replica.id).filter(|last_seen| last_seen.incarnation == replica.incarnation)
    }
}
