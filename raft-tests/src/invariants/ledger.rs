//! Keeps the ledger: every entry that any replica has committed. Detects two different commits at the same index.
//! An `EntryMark` is an entry's index, term and checksum. A `LogMirror` is the simulator's copy of one replica's log.

use std::collections::BTreeMap;
use std::time::Duration;

use super::mirror::LogMirror;
use super::view::{ClusterView, EntryMark, ReplicaId};

/// The cluster's committed log, with the time at which each entry was first seen committed.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Indexed by log index - 1. The entry is `None` if the replica that committed it had already purged it.
    entries: Vec<(Option<EntryMark>, Duration)>,
    /// For each term, the highest commit index that a replica advanced to in that term.
    max_commit_by_term: BTreeMap<u64, u64>,
    /// For each replica: its incarnation (start count), and the index up to which its commits are recorded.
    processed: BTreeMap<ReplicaId, (u64, u64)>,
}

/// A replica committed an entry that differs from the ledger's entry at that index.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conflict {
    pub replica: ReplicaId,
    pub entry: EntryMark,
    /// The entry that was committed first.
    pub committed: EntryMark,
}

impl Ledger {
    /// Index of the last entry known to be committed.
    pub(crate) fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(crate) fn get(&self, index: u64) -> Option<EntryMark> {
        self.entries.get(usize::try_from(index.checked_sub(1)?).ok()?)?.0
    }

    #[cfg(feature = "sim")]
    pub(crate) fn committed_at(&self, index: u64) -> Option<Duration> {
        self.entries.get(usize::try_from(index.checked_sub(1)?).ok()?).map(|(_, at)| *at)
    }

    /// Returns the last entry that any replica committed while that replica's current term was below `term`.
    pub(crate) fn last_before_term(&self, term: u64) -> Option<EntryMark> {
        self.get(self.max_commit_by_term.range(..term).map(|(_, index)| *index).max()?)
    }

    /// Records the newly committed entries, and returns those that conflict with the ledger.
    pub(crate) fn record_commits(
        &mut self,
        view: &ClusterView,
        logs: &BTreeMap<ReplicaId, LogMirror>,
    ) -> Vec<Conflict> {
        let mut conflicts = Vec::new();
        for replica in view.replicas.iter().filter(|replica| replica.alive) {
            let (incarnation, processed_index) = self.processed.get(&replica.id).copied().unwrap_or_default();
            // After a restart, check all of the replica's committed entries again.
            let processed_index = if incarnation == replica.incarnation { processed_index } else { 0 };
            let Some(log) = logs.get(&replica.id) else { continue };
            for index in processed_index.max(log.purged()) + 1..=replica.committed {
                self.record_commit(replica.id, log.get(index), index, view.at, &mut conflicts);
            }
            self.processed.insert(replica.id, (replica.incarnation, processed_index.max(replica.committed)));
            if replica.committed > processed_index {
                let max_commit = self.max_commit_by_term.entry(replica.term).or_default();
                *max_commit = replica.committed.max(*max_commit);
            }
        }
        conflicts
    }

    fn record_commit(
        &mut self,
        replica: ReplicaId,
        entry: Option<EntryMark>,
        index: u64,
        at: Duration,
        conflicts: &mut Vec<Conflict>,
    ) {
        while self.last() < index {
            self.entries.push((None, at));
        }
        let Some(entry) = entry else { return };
        let recorded = &mut self.entries[index as usize - 1].0;
        match *recorded {
            None => *recorded = Some(entry),
            Some(committed) if committed != entry => conflicts.push(Conflict { replica, entry, committed }),
            Some(_) => {}
        }
    }
}
