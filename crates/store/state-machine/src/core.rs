//! Defines [`Core`], the state machine. `apply` executes log entries, and the other methods mostly read the state.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::limits::RequestLimits;
use kv_types::{
    Alarm, Batch, Command, Event, KeyRange, LeaseId, Outcome, RangeReply, RangeRequest, Rejection, Revision,
    RevisionEvents, Sequenced, Txn, TxnReply,
};

use crate::apply;
use crate::auth::Auth;
use crate::dedup::{Admission, Dedup};
use crate::found::Found;
use crate::hash::{Digest, Kind, Sum, of_version};
use crate::history::{Written, completed};
use crate::keyspace::Keyspace;
use crate::lease::{LeaseInfo, Leases};
use crate::replay::HistoryPage;
use crate::snapshot::Snapshot;
use crate::values::{DeferredReply, Loaded, Lookup, Needs, Unloaded, or_panic};

/// Minimum number of compacted events that each applied entry frees. An entry frees twice as many as it wrote if that
/// is more. Sweeping adds to the latency of the entry's clients.
const SWEEP_PER_ENTRY: usize = 250;

/// The index and term of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct EntryPosition {
    /// Index in the log.
    pub index: u64,
    /// Term of the leader that appended it.
    pub term: u64,
}

/// The result of applying one entry.
#[derive(Debug, Clone, Default)]
pub struct Applied {
    /// Each command's sequence number and outcome, in order. Duplicates are omitted.
    pub outcomes: Vec<(u64, Outcome)>,
    /// The revisions written, in order.
    pub written: Vec<Written>,
}

impl Applied {
    /// Builds the watch events of all written revisions.
    pub fn events(&self) -> Vec<RevisionEvents> {
        self.written.iter().map(Written::events).collect()
    }
}

/// The replicated description of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterInfo {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The cluster's name.
    pub name: Bytes,
    /// The feature level that every member must support.
    pub feature_level: u32,
}

/// The replicated state. It is deterministic: two instances that applied the same entries are equal.
pub struct Core {
    pub(crate) keys: Keyspace,
    pub(crate) leases: Leases,
    pub(crate) dedup: Dedup,
    pub(crate) cluster: Option<ClusterInfo>,
    pub(crate) alarms: BTreeSet<Alarm>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) applied: Option<EntryPosition>,
}

impl Default for Core {
    fn default() -> Self {
        Self::new()
    }
}

impl Core {
    /// Creates an empty store at revision 1.
    pub fn new() -> Self {
        Self {
            keys: Keyspace::new(),
            leases: Leases::new(),
            dedup: Dedup::default(),
            cluster: None,
            alarms: BTreeSet::new(),
            auth: Arc::default(),
            applied: None,
        }
    }

    /// Applies one entry. An entry at or below the applied index changes nothing. The batch is passed by value so that
    /// the state can keep its buffers. Blocks on [stored values](crate#stored-values).
    ///
    /// # Panics
    /// If an entry was skipped, because continuing would make this replica diverge from the others.
    pub fn apply(&mut self, at: EntryPosition, batch: Batch) -> Applied {
        let mut loaded = Loaded::default();
        self.needs(&batch, &mut loaded).into_iter().for_each(|needs| or_panic(needs.load(&mut loaded)));
        let (mut applied, deferred) = self.apply_loaded(at, batch, &loaded);
        for (seq, deferred) in deferred {
            let outcome = applied.outcomes.iter_mut().find(|(other, _)| *other == seq);
            if let Some((_, Outcome { result: Ok(response), .. })) = outcome {
                or_panic(deferred.load(response));
            }
        }
        applied
    }

    /// Returns the values that `batch` depends on and that are neither in memory nor in `loaded`. Ask again after
    /// loading them, unless the state cannot have changed.
    pub fn needs(&self, batch: &Batch, loaded: &mut Loaded) -> Option<Needs> {
        self.needs_of(batch.commands.iter().map(|sequenced| &sequenced.command), loaded)
    }

    /// Like [`Core::needs`], for the commands of a batch.
    pub fn needs_of<'a>(
        &self,
        commands: impl Iterator<Item = &'a Command> + Clone,
        loaded: &mut Loaded,
    ) -> Option<Needs> {
        self.keys.now.source.as_ref()?;
        // A user must not be able to stall every replica with a compare over keys that it may not read.
        let keeps_rights = self.auth.is_enabled() && !commands.clone().any(apply::changes_rights);
        let may_run = |command: &&_| !(keeps_rights && apply::is_denied_txn(self, command));
        self.keys.now.needs_of_commands(commands.filter(may_run), loaded)
    }

    /// Like [`Core::apply`], without I/O. Also returns what the responses lack, by sequence number.
    ///
    /// # Panics
    /// If an entry was skipped, or if [`Core::needs`] would return something.
    pub fn apply_loaded(
        &mut self,
        at: EntryPosition,
        batch: Batch,
        loaded: &Loaded,
    ) -> (Applied, Vec<(u64, DeferredReply)>) {
        let (mut applied, mut deferred) = (Applied::default(), Vec::new());
        if !self.advance(at) {
            return (applied, deferred);
        }
        let Batch { origin, low_water, stamp, commands } = batch;
        if let Some(stamp) = stamp.filter(|stamp| stamp.term == at.term) {
            self.leases.advance(stamp.lease_time_ms);
        }
        self.dedup.raise(origin, low_water);
        for Sequenced { seq, command } in commands {
            let result = match apply::admit(self, origin, low_water, seq, &command) {
                Admission::Duplicate => continue,
                Admission::Rejected(rejection) => Err(rejection),
                Admission::Fresh => apply::execute(self, at, command, loaded),
            };
            let result = result.map(|effect| {
                applied.written.extend(effect.written);
                if !effect.deferred.is_empty() {
                    deferred.push((seq, effect.deferred));
                }
                effect.response
            });
            applied.outcomes.push((seq, Outcome { revision: self.revision(), result }));
        }
        let written: usize = applied.written.iter().map(|revision| revision.changes().len()).sum();
        self.keys.sweep(SWEEP_PER_ENTRY.max(2 * written));
        (applied, deferred)
    }

    /// Advances past an entry that has no commands, such as a blank or membership entry.
    ///
    /// # Panics
    /// If an earlier entry was skipped.
    pub fn skip(&mut self, at: EntryPosition) {
        self.advance(at);
    }

    /// Records `at` as applied. Returns false if it was already applied.
    fn advance(&mut self, at: EntryPosition) -> bool {
        if let Some(applied) = self.applied {
            if at.index <= applied.index {
                return false;
            }
            assert_eq!(
                at.index,
                applied.index + 1,
                "entries between the applied one and this one are missing"
            );
        }
        self.applied = Some(at);
        true
    }

    /// The last entry applied or skipped.
    pub fn applied(&self) -> Option<EntryPosition> {
        self.applied
    }

    /// The revision of the last write that changed a key; 1 for an empty store.
    pub fn revision(&self) -> Revision {
        self.keys.now.revision
    }

    /// History below this revision has been compacted; 0 before the first compaction.
    pub fn compact_revision(&self) -> Revision {
        self.keys.now.compact_revision()
    }

    /// Reads a range at its revision, or at the newest. Blocks on [stored values](crate#stored-values).
    pub fn range(&self, request: &RangeRequest) -> Result<RangeReply, Rejection> {
        self.keys.now.range(request)
    }

    /// Like [`Core::range`], but returns references to the versions instead of building a response.
    pub fn find(&self, request: &RangeRequest) -> Result<Found, Rejection> {
        self.keys.now.find(request)
    }

    /// Like [`Core::find`], but leaves it to the caller to load stored values.
    pub fn lookup(&self, request: &RangeRequest) -> Result<Lookup, Rejection> {
        self.keys.now.lookup(request)
    }

    /// Returns a view of the current keyspace that can be read without locking the state. It is cheap to take. While it
    /// is held, writers copy the nodes they modify.
    pub fn snapshot(&self) -> Snapshot {
        self.keys.now.clone()
    }

    /// Runs a read-only transaction with the default limits.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnReply, Rejection> {
        self.keys.now.read_txn(txn, &RequestLimits::default())
    }

    /// Returns the events of whole revisions, starting at `from`. It stops at about `max` events, but returns at least
    /// one revision if any exists. Blocks on [stored values](crate#stored-values).
    pub fn history(&self, from: Revision, max: usize) -> Result<Vec<RevisionEvents>, Rejection> {
        let mut unloaded = Unloaded::default();
        let page = self.history_in_memory(&KeyRange::prefix(""), from, max, &mut unloaded)?;
        Ok(page.revisions.into_iter().map(|revision| completed(revision, &unloaded)).collect())
    }

    /// Like [`Core::history`], for the keys of `range` and without I/O. Adds the values that the events lack to `unloaded`.
    /// The work is limited too, so a page may be empty although later revisions have events.
    pub fn history_in_memory(
        &self,
        range: &KeyRange,
        from: Revision,
        max: usize,
        unloaded: &mut Unloaded,
    ) -> Result<HistoryPage, Rejection> {
        self.keys.history(range, from, max, unloaded)
    }

    /// Returns the events at `positions` among all events of `revision`, as far as it has them. Adds the values that they
    /// lack to `unloaded`.
    pub fn events_in_memory(
        &self,
        revision: Revision,
        positions: Range<usize>,
        unloaded: &mut Unloaded,
    ) -> Result<Vec<Event>, Rejection> {
        self.keys.events_of(revision, positions, unloaded)
    }

    /// Returns a lease's TTL, remaining time and keys.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseInfo> {
        self.leases.info(id)
    }

    /// Returns the ids of all leases, in ascending order.
    pub fn leases(&self) -> Vec<LeaseId> {
        self.leases.ids()
    }

    /// Returns up to `max` leases that have expired at the current lease time, earliest expiry first.
    pub fn due_leases(&self, max: usize) -> Vec<LeaseId> {
        self.leases.due(max)
    }

    /// Returns the lease time in milliseconds, which advances only with the leaders' stamps.
    pub fn lease_time_ms(&self) -> u64 {
        self.leases.time_ms()
    }

    /// The cluster's description, once it is formed.
    pub fn cluster(&self) -> Option<&ClusterInfo> {
        self.cluster.as_ref()
    }

    /// The alarms that are raised, by member.
    pub fn alarms(&self) -> &BTreeSet<Alarm> {
        &self.alarms
    }

    /// The users and roles.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Number of live keys.
    pub fn key_count(&self) -> u64 {
        self.keys.now.tree.weight()
    }

    /// Bytes of the keys and values of all live keys.
    pub fn live_bytes(&self) -> u64 {
        self.keys.live_bytes()
    }

    /// Estimates the space used by old versions, tombstones and retained events. It falls incrementally after a
    /// compaction. It is not part of the replicated state, so use it only for local decisions.
    pub fn history_bytes(&self) -> u64 {
        self.keys.history_bytes()
    }

    /// Returns the revision to compact to so that `history_bytes` falls to `max_bytes`. Returns `None` if the history
    /// is within the limit, or while an earlier compaction is still being swept.
    pub fn compaction_for(&self, max_bytes: u64) -> Option<Revision> {
        self.keys.compaction_for(max_bytes)
    }

    /// Frees about `budget` compacted events, and returns true if none remain. Each applied entry also sweeps, so only
    /// an idle store needs this. Sweeping is invisible to readers.
    pub fn sweep(&mut self, budget: usize) -> bool {
        self.keys.sweep(budget)
    }

    /// The hash of the logical state: equal on all replicas at the same applied entry. O(1).
    pub fn state_hash(&self) -> u64 {
        self.hash_with(&self.dedup)
    }

    /// Computes the state hash with `dedup` in place of the state's own deduplication table.
    pub(crate) fn hash_with(&self, dedup: &Dedup) -> u64 {
        let keys = self.keys.hash().value();
        let parts = [keys, self.leases.hash().value(), dedup.hash().value()];
        combine_hashes(parts, &Scalars::of(self))
    }

    /// Recomputes the hash from the whole state. A difference from `state_hash` indicates memory corruption or a bug.
    pub fn recompute_hash(&self) -> u64 {
        let mut keys = Sum::default();
        for (_, versions) in self.keys.now.tree.ascend(None).weighted() {
            versions.current().into_iter().for_each(|kv| keys.add(of_version(&kv.content())));
        }
        let mut leases = Sum::default();
        for (id, lease) in self.leases.table().ascend(None) {
            leases.add(crate::hash::of_lease(*id, lease.ttl_s, lease.expiry_ms));
        }
        let dedup = Dedup::restore(self.dedup.members().clone());
        let scalars = Scalars { auth: Arc::new(self.auth.recomputed()), ..Scalars::of(self) };
        combine_hashes([keys.value(), leases.value(), dedup.hash().value()], &scalars)
    }
}

/// The parts of the state that are small enough to be hashed and copied whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Scalars {
    pub(crate) revision: Revision,
    pub(crate) compact_revision: Revision,
    pub(crate) lease_time_ms: u64,
    pub(crate) cluster: Option<ClusterInfo>,
    pub(crate) alarms: BTreeSet<Alarm>,
    pub(crate) auth: Arc<Auth>,
}

impl Scalars {
    pub(crate) fn of(core: &Core) -> Self {
        Self {
            revision: core.keys.now.revision,
            compact_revision: core.keys.now.compact_revision,
            lease_time_ms: core.leases.time_ms(),
            cluster: core.cluster.clone(),
            alarms: core.alarms.clone(),
            auth: core.auth.clone(),
        }
    }
}

/// Combines the sums of the keys, leases and deduplication table with the scalars into the state hash.
pub(crate) fn combine_hashes(sums: [u64; 3], scalars: &Scalars) -> u64 {
    let mut digest = Digest::new(Kind::Scalars);
    for sum in sums {
        digest = digest.word(sum);
    }
    digest = digest.int(scalars.revision).int(scalars.compact_revision).word(scalars.lease_time_ms);
    if let Some(cluster) = &scalars.cluster {
        let ClusterInfo { cluster_id, name, feature_level } = cluster;
        digest = digest.word(*cluster_id).bytes(name).word(u64::from(*feature_level));
    }
    // Without alarms, the hash equals that of binaries that do not support them.
    for alarm in &scalars.alarms {
        digest = digest.word(alarm.member).word(alarm.kind as u64 + 1);
    }
    if let Some(users_and_roles) = scalars.auth.digest() {
        digest = digest.word(users_and_roles);
    }
    digest.end()
}
