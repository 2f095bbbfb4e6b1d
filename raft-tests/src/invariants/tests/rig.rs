//! Drives the invariants' tests without running Raft. A test edits the state of three fake replicas through a `Rig`,
//! and then calls `step` or `assert_violates` to run all invariants on that state.

use std::collections::BTreeSet;
use std::time::Duration;

use super::super::{ClusterView, EntryMark, Invariants, LogChange, ReplicaId, ReplicaView, Violation};

/// The fake state hash is this multiple of the applied index.
pub(crate) const HASH_PER_ENTRY: u64 = 7;

/// Three fake replicas with the ids 1 to 3, and the invariants that check them.
pub(crate) struct Rig {
    pub view: ClusterView,
    pub invariants: Invariants,
}

/// The entry that a leader of `term` appends at `index`. Its fake checksum is unique to that index and term.
pub(crate) fn entry(index: u64, term: u64) -> EntryMark {
    EntryMark { index, term, crc: (index * 1000 + term) as u32 }
}

impl Rig {
    pub(crate) fn new() -> Self {
        let voters = vec![BTreeSet::from([1, 2, 3])];
        let replica = |id| ReplicaView {
            id,
            alive: true,
            incarnation: 1,
            revision: 1,
            voters: voters.clone(),
            ..ReplicaView::default()
        };
        let view = ClusterView { replicas: (1..=3).map(replica).collect(), ..ClusterView::default() };
        Self { view, invariants: Invariants::new() }
    }

    /// Creates a cluster in which replica 1 leads term 1, and all replicas have applied the entries up to `index`.
    pub(crate) fn with_entries(index: u64) -> Self {
        let mut rig = Self::new();
        rig.elect(1, 1, &[1, 2]);
        for index in 1..=index {
            for id in 1..=3 {
                rig.append(id, entry(index, 1)).durable(id, index);
            }
            rig.commit(1, index).commit(2, index).commit(3, index);
            rig.apply(1, index).apply(2, index).apply(3, index);
            assert_eq!(rig.step(), []);
        }
        rig
    }

    pub(crate) fn replica(&mut self, id: ReplicaId) -> &mut ReplicaView {
        self.view.replicas.iter_mut().find(|replica| replica.id == id).expect("a replica of the rig")
    }

    /// Makes `id` the leader of `term`. The `voters`, which include `id`, adopt that term and vote for `id`.
    pub(crate) fn elect(&mut self, id: ReplicaId, term: u64, voters: &[ReplicaId]) -> &mut Self {
        for voter in voters {
            let replica = self.replica(*voter);
            (replica.term, replica.vote, replica.is_leader) = (term, Some(id), false);
            replica.leader = Some(id);
            replica.durable_term = term;
        }
        self.replica(id).is_leader = true;
        self
    }

    fn push_change(&mut self, id: ReplicaId, change: LogChange) -> &mut Self {
        self.replica(id).log_changes.push(change);
        self
    }

    pub(crate) fn append(&mut self, id: ReplicaId, mark: EntryMark) -> &mut Self {
        self.replica(id).last_log = mark.index;
        self.push_change(id, LogChange::Appended(mark))
    }

    pub(crate) fn durable(&mut self, id: ReplicaId, up_to: u64) -> &mut Self {
        self.push_change(id, LogChange::Durable { up_to })
    }

    pub(crate) fn truncate(&mut self, id: ReplicaId, from: u64) -> &mut Self {
        self.replica(id).last_log = from - 1;
        self.push_change(id, LogChange::Truncated { from })
    }

    pub(crate) fn purge(&mut self, id: ReplicaId, up_to: u64, term: u64) -> &mut Self {
        self.replica(id).purged = up_to;
        self.replica(id).last_log = self.replica(id).last_log.max(up_to);
        self.push_change(id, LogChange::Purged { up_to, term })
    }

    pub(crate) fn commit(&mut self, id: ReplicaId, index: u64) -> &mut Self {
        self.replica(id).committed = index;
        self
    }

    /// Applies the entry at `index`. The store starts at revision 1, and each entry writes one revision.
    pub(crate) fn apply(&mut self, id: ReplicaId, index: u64) -> &mut Self {
        let replica = self.replica(id);
        replica.applied = index;
        replica.revision = 1 + index as i64;
        replica.state_hash = HASH_PER_ENTRY * index;
        self
    }

    pub(crate) fn stop(&mut self, id: ReplicaId) -> &mut Self {
        self.replica(id).alive = false;
        self.replica(id).is_leader = false;
        self.push_change(id, LogChange::Stopped)
    }

    /// Restarts a replica from the checkpoint at index `checkpoint`, with these recovered entries.
    pub(crate) fn start(&mut self, id: ReplicaId, checkpoint: u64, entries: Vec<EntryMark>) -> &mut Self {
        let replica = self.replica(id);
        replica.alive = true;
        replica.incarnation += 1;
        replica.last_log = entries.last().map_or(replica.purged, |last| last.index);
        (replica.committed, replica.applied, replica.checkpoint) = (checkpoint, checkpoint, checkpoint);
        (replica.revision, replica.state_hash) = (1 + checkpoint as i64, HASH_PER_ENTRY * checkpoint);
        (replica.lease_time_ms, replica.leader) = (0, None);
        let purged = (replica.purged, u64::from(replica.purged > 0)); // (index, term): term 1, or 0 if none.
        self.push_change(id, LogChange::Found { purged, entries })
    }

    /// Checks the invariants on the edits since the last step, returns the violations, and advances the time by 10 ms.
    pub(crate) fn step(&mut self) -> Vec<Violation> {
        let found = self.invariants.check(&self.view);
        self.view.at += Duration::from_millis(10);
        self.view.records.clear();
        for replica in &mut self.view.replicas {
            replica.log_changes.clear();
            replica.leases.clear();
        }
        found
    }

    /// Calls `step`, and asserts that it violates exactly the named invariants.
    #[track_caller]
    pub(crate) fn assert_violates(&mut self, names: &[&str]) {
        let found = self.step();
        let violated: BTreeSet<&str> = found.iter().map(|violation| violation.name).collect();
        assert_eq!(violated, names.iter().copied().collect(), "{found:#?}");
    }
}
