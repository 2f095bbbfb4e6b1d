//! Holds the replicated state, which the state machine, checkpoints and readers share.

pub(crate) mod election_hold;
pub(crate) mod hashes;
pub(crate) mod hook;
pub(crate) mod lease_clock;
pub(crate) mod vote_gate;

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use state_machine::Core;
use tokio::sync::watch;

use self::hashes::{HashHistory, StateHash};
use self::vote_gate::VoteGate;
use crate::types::StoredMembership;

/// The replicated state. `membership` changes only while `core` is write-locked, so a holder of that lock sees both
/// at the same log position.
pub(crate) struct State {
    pub(crate) core: Arc<RwLock<Core>>,
    pub(crate) membership: Mutex<StoredMembership>,
    /// Hashes of the state, to compare with other replicas.
    pub(crate) hashes: HashHistory,
    /// Closed while the log is refilled.
    pub(crate) votes: VoteGate,
    /// False once the state has diverged, also after a restart, until it is proven equal to the majority's. Meanwhile this
    /// replica does not lead, and gives its peers neither hashes nor checkpoints.
    pub(crate) is_trusted: watch::Sender<bool>,
    /// The reason why this replica must stop serving, once there is one.
    failure: watch::Sender<Option<String>>,
    applied: watch::Sender<Option<u64>>,
    /// For an injected bug: an applied index that is recorded separately from the data.
    #[cfg(feature = "positive-controls")]
    pub(crate) recorded: Mutex<Option<state_machine::EntryPosition>>,
}

impl State {
    pub(crate) fn new(core: Core, membership: StoredMembership) -> Self {
        let applied = watch::Sender::new(core.applied().map(|at| at.index));
        Self {
            core: Arc::new(RwLock::new(core)),
            membership: Mutex::new(membership),
            hashes: HashHistory::default(),
            votes: VoteGate::default(),
            is_trusted: watch::Sender::new(true),
            failure: watch::Sender::new(None),
            applied,
            #[cfg(feature = "positive-controls")]
            recorded: Mutex::new(None),
        }
    }

    /// Replaces the state and returns the previous one.
    pub(crate) fn replace(&self, core: Core, membership: StoredMembership) -> Core {
        let mut current = self.core.write();
        let index = core.applied().map(|at| at.index);
        let old = std::mem::replace(&mut *current, core);
        *self.membership.lock() = membership;
        self.hashes.clear();
        drop(current);
        self.applied.send_replace(index);
        old
    }

    /// Returns the sampled hashes and that of the current state, oldest first.
    pub(crate) fn recent_hashes(&self) -> Vec<StateHash> {
        let core = self.core.read();
        let mut hashes = self.hashes.newest();
        let sampled = hashes.last().map(|(index, _)| *index);
        hashes.extend(
            core.applied().filter(|at| Some(at.index) > sampled).map(|at| (at.index, core.state_hash())),
        );
        hashes
    }

    /// Returns why this replica must not become the leader, if it must not.
    pub(crate) fn why_not_leader(&self) -> Option<&'static str> {
        if !self.votes.is_open() {
            // A candidate votes for itself, so it needs a whole log like any voter.
            return Some("this member's log is being refilled");
        }
        (!*self.is_trusted.borrow()).then_some("this member's state has diverged")
    }

    /// Takes this replica out of service. Only the first reason is reported.
    pub(crate) fn mark_failed(&self, reason: String) {
        self.failure.send_if_modified(|known| {
            let first = known.is_none();
            known.get_or_insert(reason);
            first
        });
    }

    /// Waits until this replica is taken out of service, and returns the reason.
    pub(crate) async fn failure(&self) -> String {
        let mut failure = self.failure.subscribe();
        // The sender lives as long as `self`.
        let reason = failure.wait_for(Option::is_some).await.map(|reason| reason.clone());
        reason.ok().flatten().unwrap_or_default()
    }

    /// Returns the cluster's feature level, or 0 until the first `SetCluster` command is applied.
    pub(crate) fn feature_level(&self) -> u32 {
        self.core.read().cluster().map_or(0, |cluster| cluster.feature_level)
    }

    /// Notifies readers that the entry at `index` is visible in the state.
    pub(crate) fn announce(&self, index: u64) {
        self.applied.send_replace(Some(index));
    }

    /// Subscribes to the applied index.
    pub(crate) fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.applied.subscribe()
    }
}
