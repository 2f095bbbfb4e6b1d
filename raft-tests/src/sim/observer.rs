//! Reads every replica's state and log after each simulator step, and builds the `ClusterView` that the invariants
//! check. Also keeps every entry that was ever in a log, so that the final checks can rebuild the committed log.
//!
//! openraft's log indexes start at 0. Here and in the invariants they start at 1, and 0 means none.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Inspection, RaftHandle};
use raft_storage::{Position, Wal};

use super::node::Node;
use super::trace::Trace;
use crate::invariants::{ClusterView, EntryMark, LeaseMark, LogChange, ReplicaView};

/// Entry payloads, by index and term.
type Payloads = BTreeMap<(u64, u64), Bytes>;

/// What a replica had applied at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StateSample {
    pub index: u64, // Of the last applied entry.
    pub revision: i64,
    pub hash: u64,
}

#[derive(Default)]
struct ReplicaTracker {
    /// The member id, or 0 before the first start.
    id: u64,
    /// How often the replica had started when it was last observed. A change reveals a restart.
    incarnation: u64,
    is_up: bool,
    /// True if its log was damaged since it was last up.
    is_damaged: bool,
    damage_count: u64,
    term_by_index: BTreeMap<u64, u64>,
    durable_index: u64,
    purged_index: u64,
    last_view: ReplicaView,
}

#[derive(Default)]
pub(crate) struct Observer {
    trackers: Vec<ReplicaTracker>,
    pub payloads: Payloads,
    /// The first state that was observed at each applied index.
    pub samples: BTreeMap<u64, StateSample>,
    /// The term of each index that any replica knew to be committed.
    pub committed_terms: BTreeMap<u64, u64>,
    /// The leader's member id, by term.
    pub leaders: BTreeMap<u64, u64>,
}

impl Observer {
    pub(crate) fn new(replicas: usize) -> Self {
        Self { trackers: (0..replicas).map(|_| ReplicaTracker::default()).collect(), ..Self::default() }
    }

    /// Forgets a replica that is being replaced by a new member.
    pub(crate) fn forget(&mut self, replica: usize) {
        self.trackers[replica] = ReplicaTracker::default();
    }

    /// Records that a fault damaged the replica's log, so durable entries may be missing at its next start.
    pub(crate) fn record_damage(&mut self, replica: usize) {
        self.trackers[replica].is_damaged = true;
    }

    /// Returns the current view, and records its changes in the trace. A `Node` is the simulated machine of a replica.
    pub(crate) fn observe(&mut self, at: Duration, nodes: &[Rc<Node>], trace: &mut Trace) -> ClusterView {
        let mut replicas = Vec::new();
        for (replica, node) in nodes.iter().enumerate() {
            if let Some(view) = self.observe_replica(at, replica, node, trace) {
                replicas.push(view);
            }
        }
        ClusterView { at, replicas, records: Vec::new() }
    }

    fn observe_replica(
        &mut self,
        at: Duration,
        replica: usize,
        node: &Node,
        trace: &mut Trace,
    ) -> Option<ReplicaView> {
        let tracker = &mut self.trackers[replica];
        let mut log_changes = Vec::new();
        let handle = node.handle();
        if tracker.is_up && (handle.is_none() || tracker.incarnation != node.start_count()) {
            tracker.is_up = false;
            log_changes.push(LogChange::Stopped);
        }
        let Some(handle) = handle else {
            tracker.last_view.alive = false;
            tracker.last_view.log_changes = log_changes;
            return (tracker.id != 0).then(|| tracker.last_view.clone());
        };
        let inspection = handle.inspect();
        tracker.id = inspection.member_id;
        if !tracker.is_up {
            tracker.record_start(node.start_count(), handle.log(), &mut self.payloads, &mut log_changes);
        }
        tracker.record_log_changes(handle.log(), &mut self.payloads, &mut log_changes);
        let applied = one_based(handle.core().read().applied().map(|position| position.index));
        let committed = known_committed(&inspection, applied, tracker.last_index());
        let received_checkpoint = one_based(inspection.offered);
        // Installing a peer's checkpoint (a Raft snapshot) updates the state, the log and the commit index one by one.
        let checkpoint_covers_commit = received_checkpoint.max(one_based(inspection.checkpoint)) >= committed;
        let is_installing =
            received_checkpoint > applied || (committed > tracker.last_index() && checkpoint_covers_commit);
        let had_gap = tracker.has_gap(handle.log());
        tracker.record_purge(handle.log(), &mut log_changes);
        if had_gap {
            // Once the purge up to the checkpoint is durable, the entries after it can be recorded.
            tracker.record_log_changes(handle.log(), &mut self.payloads, &mut log_changes);
        }
        let current_view = if is_installing || tracker.has_gap(handle.log()) {
            // The installation is not durable yet, so a power cut would undo it. Report the replica's previous view.
            // If the replica has restarted since that view, report the replica as down.
            let (incarnation, last_log) = (tracker.incarnation, tracker.last_index());
            let alive = tracker.last_view.alive && tracker.last_view.incarnation == tracker.incarnation;
            ReplicaView { alive, incarnation, last_log, is_leader: false, ..tracker.last_view.clone() }
        } else {
            let first_new = tracker.last_view.committed.min(committed) + 1;
            self.committed_terms.extend(tracker.term_by_index.range(first_new..committed + 1));
            ReplicaView { committed, ..tracker.view(&handle, &inspection) }
        };
        let view = ReplicaView { id: inspection.member_id, log_changes, ..current_view };
        self.record(at, &node.name, replica, &view, trace);
        self.trackers[replica].last_view = view.clone();
        Some(view)
    }

    fn record(&mut self, at: Duration, name: &str, replica: usize, view: &ReplicaView, trace: &mut Trace) {
        let tracker = &self.trackers[replica];
        if view.leader != tracker.last_view.leader || view.term != tracker.last_view.term {
            trace.record(at, format_args!("{name} term {} leader {:?}", view.term, view.leader));
        }
        if view.is_leader {
            self.leaders.insert(view.term, view.id);
        }
        for change in &view.log_changes {
            trace.record(at, format_args!("{name} {}", describe(change)));
        }
        if view.applied != tracker.last_view.applied {
            trace.record(at, format_args!("{name} applied {} hash {:016x}", view.applied, view.state_hash));
        }
        let sample = StateSample { index: view.applied, revision: view.revision, hash: view.state_hash };
        self.samples.entry(sample.index).or_insert(sample);
    }
}

impl ReplicaTracker {
    /// Records a restart, and the log that the new process recovered.
    fn record_start(
        &mut self,
        incarnation: u64,
        log: &Wal,
        payloads: &mut Payloads,
        changes: &mut Vec<LogChange>,
    ) {
        self.is_up = true;
        self.incarnation = incarnation;
        if std::mem::take(&mut self.is_damaged) {
            self.damage_count += 1;
            changes.push(LogChange::Damaged);
        }
        let purged = log.durably_purged();
        self.purged_index = index_of(purged);
        self.durable_index = index_of(log.durable());
        self.term_by_index.clear();
        let first = one_based(log.first_index()).max(1);
        let entries = (first..=self.durable_index)
            .filter_map(|index| self.record_entry(log, index, payloads))
            .collect();
        changes.push(LogChange::Found { purged: (self.purged_index, term_of(purged)), entries });
    }

    fn last_index(&self) -> u64 {
        self.term_by_index.last_key_value().map_or(self.purged_index, |(last, _)| *last)
    }

    /// True if the log starts beyond the end of the observed entries, as it does after a peer's checkpoint is installed.
    fn has_gap(&self, log: &Wal) -> bool {
        let first_kept = log.first_index().unwrap_or(index_of(log.last())) + 1; // 1-based.
        first_kept > self.last_index() + 1
    }

    fn record_entry(&mut self, log: &Wal, index: u64, payloads: &mut Payloads) -> Option<EntryMark> {
        let openraft_index = index - 1;
        let is_stored = log.first_index().is_some_and(|first| first <= openraft_index);
        let term = log.position(openraft_index).filter(|_| is_stored)?.term;
        let payload = match payloads.get(&(index, term)) {
            // If the read fails, use the known payload. By Log Matching, the index and the term identify it.
            Some(known) if log.read(openraft_index..openraft_index + 1).is_err() => known.clone(),
            _ => log.read(openraft_index..openraft_index + 1).ok()?.pop()?.payload,
        };
        let crc = crc32c::crc32c(&payload);
        payloads.entry((index, term)).or_insert(payload);
        self.term_by_index.insert(index, term);
        Some(EntryMark { index, term, crc })
    }

    /// Records the truncations, appends and syncs since the last step.
    fn record_log_changes(&mut self, log: &Wal, payloads: &mut Payloads, changes: &mut Vec<LogChange>) {
        let last = index_of(log.last());
        let first_kept = log.first_index().unwrap_or(last) + 1;
        let is_unchanged = |index: u64, term: u64| {
            index < first_kept || log.position(index - 1).is_some_and(|position| position.term == term)
        };
        let mut truncated_from = self.truncation_hidden_by_checkpoint(log);
        if let Some(from) = truncated_from {
            drop(self.term_by_index.split_off(&from));
        }
        while let Some((&index, &term)) = self.term_by_index.last_key_value()
            && !is_unchanged(index, term)
        {
            self.term_by_index.pop_last();
            truncated_from = Some(index);
        }
        if let Some(from) = truncated_from {
            self.durable_index = self.durable_index.min(from - 1);
            changes.push(LogChange::Truncated { from });
        }
        let next = self.last_index() + 1;
        // Entries after a peer's checkpoint are recorded only once the purge up to it is durable.
        let last_to_record = if self.has_gap(log) { 0 } else { last };
        for index in next..=last_to_record {
            // A log that has failed cannot be read.
            let Some(entry) = self.record_entry(log, index, payloads) else { break };
            changes.push(LogChange::Appended(entry));
        }
        let durable = index_of(log.durable()).min(self.last_index());
        if durable > self.durable_index {
            self.durable_index = durable;
            changes.push(LogChange::Durable { up_to: durable });
        }
    }

    /// Detects a conflicting suffix that was truncated and replaced by a peer's checkpoint within one step. The only
    /// evidence is the term at the purge point. Returns the first truncated index.
    fn truncation_hidden_by_checkpoint(&self, log: &Wal) -> Option<u64> {
        let purged = log.purged()?;
        let observed_term = self.term_by_index.get(&index_of(Some(purged)))?;
        (*observed_term != purged.term).then_some(self.last_view.committed + 1)
    }

    /// Records a purge only once it is durable, because a power cut undoes it until then.
    fn record_purge(&mut self, log: &Wal, changes: &mut Vec<LogChange>) {
        let purged = log.durably_purged();
        if index_of(purged) > self.purged_index {
            self.purged_index = index_of(purged);
            self.term_by_index.retain(|index, _| *index > index_of(purged));
            changes.push(LogChange::Purged { up_to: self.purged_index, term: term_of(purged) });
        }
    }

    /// Returns the vote that the replica cast. Once a replica learns of an elected leader, openraft overwrites `voted_for`
    /// with that leader, so the vote then comes from the previous view.
    fn vote(&self, inspection: &Inspection) -> Option<u64> {
        if inspection.elected && inspection.voted_for != inspection.member_id {
            return self.last_view.vote.filter(|_| self.last_view.term == inspection.term);
        }
        (inspection.term > 0).then_some(inspection.voted_for)
    }

    fn view(&self, handle: &RaftHandle, inspection: &Inspection) -> ReplicaView {
        let core = handle.core();
        let core = core.read();
        let applied = one_based(core.applied().map(|position| position.index));
        // Leases change only when an entry is applied.
        let lease_ids = if applied == self.last_view.applied { Vec::new() } else { core.leases() };
        let leases = lease_ids.into_iter().filter_map(|id| core.lease(id)).map(|lease| LeaseMark {
            id: lease.id,
            ttl_ms: lease.ttl_s as u64 * 1000,
            remaining_ms: lease.remaining_ms,
        });
        ReplicaView {
            id: inspection.member_id,
            alive: true,
            incarnation: self.incarnation,
            damage_count: self.damage_count,
            term: inspection.term,
            durable_term: handle.log().durable_vote().map_or(0, |vote| vote.term),
            vote: self.vote(inspection),
            is_leader: inspection.leads,
            leader: inspection.leader,
            voters: inspection.voters.clone(),
            last_log: self.last_index(),
            applied,
            purged: self.purged_index,
            // A received checkpoint counts only once it is installed.
            checkpoint: one_based(inspection.checkpoint).min(applied),
            revision: core.revision(),
            state_hash: core.state_hash(),
            lease_time_ms: core.lease_time_ms(),
            leases: leases.collect(),
            ..ReplicaView::default()
        }
    }
}

/// Returns the commit index. It is at least `applied`, because openraft's published value can lag. After a disk failure
/// (`inspection.ended`), openraft may count entries that it never wrote or acknowledged, so `last_log` caps the index.
fn known_committed(inspection: &Inspection, applied: u64, last_log: u64) -> u64 {
    let committed = one_based(inspection.committed).max(applied);
    if inspection.ended { committed.min(last_log.max(applied)) } else { committed }
}

fn describe(change: &LogChange) -> String {
    match change {
        LogChange::Found { purged, entries } => {
            let crc = entries.iter().fold(0, |crc, mark| crc32c::crc32c_append(crc, &mark.crc.to_le_bytes()));
            let last = entries.last().map_or((0, 0), |last| (last.index, last.term));
            format!("found its log purged {purged:?} last {last:?} crc {crc:08x}")
        }
        LogChange::Appended(EntryMark { index, term, crc }) => {
            format!("appended {index} term {term} crc {crc:08x}")
        }
        other => format!("{other:?}"),
    }
}

/// Converts an openraft index to a 1-based one, with 0 for none.
pub(crate) fn one_based(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

fn index_of(position: Option<Position>) -> u64 {
    one_based(position.map(|position| position.index))
}

fn term_of(position: Option<Position>) -> u64 {
    position.map_or(0, |position| position.term)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use raft_storage::disk::MemDisk;
    use raft_storage::{LogEntry, WalOptions};

    use super::*;

    #[test]
    fn the_commit_index_of_a_failed_replica_is_capped_by_its_log() {
        // openraft's index 155 is 156 here. The two numeric arguments are the applied index and the last log index.
        let mut inspection = Inspection { committed: Some(155), ..Inspection::default() };
        assert_eq!(
            known_committed(&inspection, 119, 119),
            156,
            "a running replica's commit index is trusted"
        );
        inspection.ended = true;
        assert_eq!(known_committed(&inspection, 119, 119), 119);
        assert_eq!(known_committed(&inspection, 140, 119), 140, "what is applied was committed");
        assert_eq!(known_committed(&inspection, 119, 170), 156);
    }

    /// The log has five entries of term 1, and two are committed. A leader's checkpoint then replaces the log up to
    /// entry 4. If the checkpoint has term 2, entries 3 and 4 conflicted with it, and the tracker must report their
    /// truncation.
    #[test]
    fn a_truncation_hidden_by_a_checkpoint_is_detected() {
        for (term, has_conflict) in [(2, true), (1, false)] {
            let disk = Arc::new(MemDisk::new());
            let (log, _) = Wal::open(disk, Path::new("/log"), WalOptions::default()).unwrap();
            let entry = |index| LogEntry { position: Position { term: 1, index }, payload: Bytes::new() };
            log.append((0..5).map(entry)).unwrap();
            log.sync().unwrap();
            let (mut payloads, mut changes) = (BTreeMap::new(), Vec::new());
            let mut tracker = ReplicaTracker::default();
            tracker.record_start(1, &log, &mut payloads, &mut changes);
            tracker.last_view.committed = 2;
            assert_eq!(tracker.last_index(), 5);

            log.truncate_after(Some(1)).unwrap(); // The log's own indexes start at 0.
            log.purge(Position { term, index: 3 }).unwrap();
            log.sync().unwrap();
            changes.clear();
            tracker.record_log_changes(&log, &mut payloads, &mut changes);
            let found = changes.iter().find(|change| matches!(change, LogChange::Truncated { .. }));
            let from = if has_conflict { 3 } else { 5 }; // Entry 5 is truncated in both cases.
            assert_eq!(found, Some(&LogChange::Truncated { from }), "{changes:?}");
            assert_eq!(tracker.has_gap(&log), has_conflict, "the log continues after the checkpoint");
            tracker.record_purge(&log, &mut changes);
            assert_eq!(changes.last(), Some(&LogChange::Purged { up_to: 4, term }));
        }
    }
}
