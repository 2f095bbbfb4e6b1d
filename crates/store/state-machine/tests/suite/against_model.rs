//! Runs random steps on the real state machine (`Core`) and on a naive model, and compares their responses and states.
//! Some steps save a checkpoint (a snapshot), load it and replay the rest of the log. The state must not change.

use bytes::Bytes;
use kv_types::{
    Batch, Command, KeyRange, KeyValue, LeaseStamp, Op, Origin, RangeRequest, Rejection, Sequenced, Txn,
    codec,
};
use proptest::prelude::*;
use reference_model::Model;
use state_machine::{ClusterInfo, Core, Frozen, KeyChanges, Record};

use crate::increments::{SavedCheckpoint, VERSION_TAG};
use crate::rig::{FIRST_BOOT, TestStore, export_in_chunks, replay};
use crate::strategies::{NO_REVISION, command, lease, range_request, reading_txn};

/// The bytes that `history_bytes` counts for each old version, beyond its key and value, and for each event.
const VERSION_OVERHEAD_BYTES: u64 = 160;
const EVENT_OVERHEAD_BYTES: u64 = 96;
const UNREGISTERED_BOOT: u64 = FIRST_BOOT - 1; // A start of the member that the store has never seen.

#[derive(Debug, Clone)]
enum Step {
    /// Proposes new commands, and optionally advances lease time by some milliseconds.
    Propose(Vec<Command>, Option<u64>),
    /// Proposes a lease time (the replicated clock of leases) from an earlier term, which must be ignored.
    StaleLeaseTime(u64),
    /// Proposes the n-th batch from the end again.
    Duplicate(usize),
    /// Raises the low-water mark, below which commands are rejected, to the next sequence number minus n.
    RaiseLowWater(u64),
    /// Restarts the member. Each start (a *boot*) registers as a new *origin*, which numbers its own commands.
    Reboot,
    /// Delivers a delayed command from the member's previous boot: a registration or a lease tick.
    FromPreviousBoot {
        is_registration: bool,
    },
    NewTerm,
    EmptyEntry,
    Range(RangeRequest),
    ReadTxn(Txn),
    History(i64, usize), // Reads events: the start (see `resolve_revision`), and the maximum count.
    ExpireLeases,
    Lease(i64), // Reads the lease with this id.
    BeginFullCheckpoint,
    /// Exports about n bytes of the full checkpoint, and loads it once it is complete.
    ExportChunk(usize),
    FreeCompacted(usize), // Frees the memory of about n compacted events.
    /// Begins an incremental checkpoint, and abandons one that is in progress.
    BeginIncremental,
    FinishIncremental,
    /// Restarts from the last incremental checkpoint.
    LoadIncremental,
    /// Makes the next incremental checkpoint save everything.
    DiscardIncrementalState,
}

fn step() -> impl Strategy<Value = Step> {
    let commands = proptest::collection::vec(command(), 1..4);
    prop_oneof![
        30 => (commands, prop::option::of(0..2500u64)).prop_map(|(commands, ms)| Step::Propose(commands, ms)),
        1 => (0..9_000u64).prop_map(Step::StaleLeaseTime),
        3 => (0..6usize).prop_map(Step::Duplicate),
        2 => (0..5u64).prop_map(Step::RaiseLowWater),
        1 => Just(Step::Reboot),
        1 => any::<bool>().prop_map(|is_registration| Step::FromPreviousBoot { is_registration }),
        1 => Just(Step::NewTerm),
        1 => Just(Step::EmptyEntry),
        20 => range_request().prop_map(Step::Range),
        4 => reading_txn().prop_map(Step::ReadTxn),
        4 => (0..30i64, 1..8usize).prop_map(|(from, max)| Step::History(from, max)),
        2 => Just(Step::ExpireLeases),
        2 => lease().prop_map(Step::Lease),
        2 => Just(Step::BeginFullCheckpoint),
        4 => (1..900usize).prop_map(Step::ExportChunk),
        1 => (0..4usize).prop_map(Step::FreeCompacted),
        7 => Just(Step::BeginIncremental),
        9 => Just(Step::FinishIncremental),
        2 => Just(Step::LoadIncremental),
        1 => Just(Step::DiscardIncrementalState),
    ]
}

/// A checkpoint in progress: the frozen state, the model at that time, and the records exported so far.
struct CheckpointInProgress {
    frozen: Frozen,
    model: Model,
    records: Vec<Record>,
}

struct Harness {
    store: TestStore,
    model: Model,
    lease_time_ms: u64,
    current_boot: u64,
    checkpoint: Option<CheckpointInProgress>,
    increment: Option<(Frozen, KeyChanges)>,
    saved: SavedCheckpoint,
}

impl Harness {
    fn new() -> Self {
        let store = TestStore::new(); // Applies one entry, a registration, which the model must apply too.
        let mut model = Model::default();
        if let (position, Some(batch)) = &store.log[0] {
            model.apply(position.term, batch);
        }
        Self {
            store,
            model,
            lease_time_ms: 0,
            current_boot: FIRST_BOOT,
            checkpoint: None,
            increment: None,
            saved: SavedCheckpoint::default(),
        }
    }

    /// Converts a generated offset to a revision: 1 is the current revision, and 0 the next.
    fn resolve_revision(&self, offset: i64) -> i64 {
        if offset == NO_REVISION { 0 } else { self.model.keys.revision() + 1 - offset }
    }

    fn resolve_range(&self, mut request: RangeRequest) -> RangeRequest {
        request.revision = self.resolve_revision(request.revision);
        request
    }

    fn resolve_txn(&self, mut txn: Txn) -> Txn {
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match op {
                Op::Range(request) => *request = self.resolve_range(request.clone()),
                Op::Txn(inner) => *inner = self.resolve_txn(std::mem::take(inner)),
                Op::Put(_) | Op::DeleteRange(_) => {}
            }
        }
        txn
    }

    /// Makes generated relative values absolute. The `term` of a generated `LeaseExpire` means "this many terms ago".
    fn resolve_command(&self, command: Command) -> Command {
        match command {
            Command::Compact(offset) => Command::Compact(self.resolve_revision(offset)),
            Command::Txn(txn) => Command::Txn(self.resolve_txn(txn)),
            Command::LeaseExpire { term, ids } => Command::LeaseExpire { term: self.store.term - term, ids },
            other => other,
        }
    }

    fn apply(&mut self, batch: Batch) {
        let position = self.store.next_position();
        // The batch must survive a round trip through the log's codec, at format version 1.
        let bytes = codec::encode(1, &batch).unwrap();
        assert_eq!(codec::decode::<Batch>(1, &bytes).unwrap(), batch);
        let expected = self.model.apply(position.term, &batch);
        let applied = self.store.apply(batch);
        let outcomes: Vec<_> = expected.iter().map(|result| (result.seq, result.outcome.clone())).collect();
        assert_eq!(applied.outcomes, outcomes);
        assert_eq!(
            applied.events(),
            expected.into_iter().flat_map(|result| result.events).collect::<Vec<_>>()
        );
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Propose(commands, advance) => {
                self.lease_time_ms += advance.unwrap_or(0);
                let commands = commands.into_iter().map(|command| self.resolve_command(command)).collect();
                let batch = match advance {
                    Some(_) => self.store.batch_at_lease_time(commands, self.lease_time_ms),
                    None => self.store.batch(commands),
                };
                self.apply(batch);
            }
            Step::StaleLeaseTime(ms) => {
                let mut batch = self.store.batch(vec![Command::LeaseTick]);
                batch.stamp =
                    Some(LeaseStamp { term: self.store.term - 1, lease_time_ms: self.lease_time_ms + ms });
                self.apply(batch);
            }
            Step::Duplicate(offset) => {
                let earlier_batch =
                    self.store.log.iter().rev().filter_map(|(_, batch)| batch.clone()).nth(offset);
                if let Some(batch) = earlier_batch {
                    self.apply(batch);
                }
            }
            Step::RaiseLowWater(offset) => {
                self.store.low_water = self.store.low_water.max(self.store.next_seq.saturating_sub(offset));
            }
            Step::Reboot => {
                self.current_boot += 1;
                self.store.origin.boot = self.current_boot;
                self.store.next_seq = 1;
                self.store.low_water = 1;
                let batch = self.store.batch(vec![Command::RegisterOrigin]);
                self.apply(batch);
            }
            Step::FromPreviousBoot { is_registration } => self.deliver_from_previous_boot(is_registration),
            Step::NewTerm => self.store.term += 1,
            Step::EmptyEntry => self.store.apply_empty_entry(),
            Step::ExpireLeases => {
                let ids = self.store.core.due_leases(10);
                let term = self.store.term;
                let batch = self
                    .store
                    .batch_at_lease_time(vec![Command::LeaseExpire { term, ids }], self.lease_time_ms);
                self.apply(batch);
            }
            Step::BeginFullCheckpoint if self.checkpoint.is_none() => {
                let frozen = self.store.core.freeze();
                self.checkpoint =
                    Some(CheckpointInProgress { frozen, model: self.model.clone(), records: Vec::new() });
            }
            Step::BeginFullCheckpoint => {}
            Step::ExportChunk(bytes) => self.export_chunk(bytes),
            Step::FreeCompacted(budget) => {
                self.store.core.sweep(budget);
            }
            Step::BeginIncremental => self.increment = Some(self.store.core.freeze_increment()),
            Step::FinishIncremental => {
                if let Some(increment) = self.increment.take() {
                    self.saved.save(&mut self.store.core, increment);
                }
            }
            Step::LoadIncremental => {
                if let Some(core) = self.saved.load() {
                    self.continue_with(core);
                }
            }
            Step::DiscardIncrementalState => {
                self.increment = None;
                self.store.core.mark_unsaved();
            }
            read => self.read(read),
        }
    }

    fn deliver_from_previous_boot(&mut self, is_registration: bool) {
        let origin = Origin { member: 1, boot: self.current_boot.saturating_sub(1).max(UNREGISTERED_BOOT) };
        let command = if is_registration { Command::RegisterOrigin } else { Command::LeaseTick };
        let commands = vec![Sequenced { seq: 1, command }];
        // Never register `UNREGISTERED_BOOT`. Boot ids have no order, so any unknown id retires the current boot.
        if is_registration && origin.boot == UNREGISTERED_BOOT {
            return;
        }
        self.apply(Batch { origin, low_water: 1, stamp: None, commands });
    }

    fn read(&self, step: Step) {
        let core = &self.store.core;
        let Model { keys, leases, .. } = &self.model;
        match step {
            Step::Range(request) => {
                let request = self.resolve_range(request);
                let expected = if request.range.key.is_empty() {
                    Err(Rejection::EmptyKey)
                } else {
                    keys.check_range(&request).map(|()| keys.range(&request, keys.revision()))
                };
                assert_eq!(core.range(&request), expected, "{request:?}");
            }
            Step::ReadTxn(txn) => {
                // Get the expected response by applying the transaction to a copy of the model.
                let txn = self.resolve_txn(txn);
                let command = Command::Txn(txn.clone());
                let mut scratch_model = self.model.clone();
                let seq = self.store.next_seq;
                let batch = Batch {
                    origin: self.store.origin,
                    low_water: 1,
                    stamp: None,
                    commands: vec![Sequenced { seq, command }],
                };
                let applied = scratch_model.apply(self.store.term, &batch);
                let expected = applied[0].outcome.result.clone();
                assert_eq!(core.read_txn(&txn).map(kv_types::Response::Txn), expected, "{txn:?}");
            }
            Step::History(offset, max) => {
                let from = self.resolve_revision(offset);
                let found = core.history(from, max);
                let expected = keys.history(from);
                if let (Ok(found), Ok(expected)) = (&found, &expected) {
                    // The model has no limit, so `found` is a prefix. Only a single revision may exceed `max` events.
                    assert_eq!(found[..], expected[..found.len()]);
                    assert_eq!(found.is_empty(), expected.is_empty());
                    let events: usize = found.iter().map(|revision| revision.events.len()).sum();
                    assert!(found.len() <= 1 || events <= max);
                } else {
                    assert_eq!(found, expected);
                }
            }
            Step::Lease(id) => {
                let expected = leases.get(id).map(|lease| state_machine::LeaseInfo {
                    id,
                    ttl_s: lease.ttl_s,
                    remaining_ms: lease.expires_at_ms.saturating_sub(leases.now_ms()),
                    keys: keys.attached_to(id),
                });
                assert_eq!(core.lease(id), expected);
            }
            other => unreachable!("{other:?} is not a read"),
        }
    }

    fn export_chunk(&mut self, bytes: usize) {
        let Some(mut checkpoint) = self.checkpoint.take() else { return };
        let records = checkpoint.frozen.step(bytes);
        if !records.is_empty() {
            checkpoint.records.extend(records);
            self.checkpoint = Some(checkpoint);
            return;
        }
        assert_eq!(checkpoint.frozen.is_sound(), Some(true)); // The exported records match the state hash.
        let restored = Core::import(checkpoint.records.iter().cloned()).unwrap();
        assert_matches_model(&restored, &checkpoint.model);
        assert_eq!(restored.state_hash(), checkpoint.frozen.state_hash());
        self.continue_with(restored);
    }

    /// Applies the rest of the log to a state that was loaded from a checkpoint, and continues the test with it.
    fn continue_with(&mut self, mut restored: Core) {
        replay(&mut restored, &self.store.log);
        self.store.core = restored;
        self.increment = None;
    }
}

fn assert_matches_model(core: &Core, model: &Model) {
    let keys = &model.keys;
    let compacted = keys.compacted().unwrap_or(0);
    let everything = KeyRange::prefix(Bytes::new());
    assert_eq!(core.revision(), keys.revision());
    assert_eq!(core.compact_revision(), compacted);
    assert_eq!(core.state_hash(), core.recompute_hash());
    assert_eq!(
        core.live_bytes(),
        keys.live(&everything, keys.revision()).iter().map(|kv| kv_bytes(kv)).sum::<u64>()
    );
    assert_eq!(core.lease_time_ms(), model.leases.now_ms());
    assert_eq!(core.leases(), model.leases.ids());
    let feature_level = model.feature_level;
    let cluster =
        model.cluster.clone().map(|(cluster_id, name)| ClusterInfo { cluster_id, name, feature_level });
    assert_eq!(core.cluster(), cluster.as_ref());
    assert_eq!(core.alarms(), &model.alarms);
    for revision in compacted.max(1)..=keys.revision() {
        let request = RangeRequest { range: everything.clone(), revision, ..RangeRequest::default() };
        assert_eq!(core.range(&request).unwrap(), keys.range(&request, revision));
    }
    assert_eq!(core.history(compacted, usize::MAX), keys.history(compacted));
}

fn kv_bytes(kv: &KeyValue) -> u64 {
    (kv.key.len() + kv.value.len()) as u64
}

/// Computes from the model how many bytes old versions, tombstones and events occupy.
fn history_bytes(model: &Model) -> u64 {
    let compacted = model.keys.compacted().unwrap_or(0);
    let mut bytes = 0;
    for versions in model.keys.versions() {
        for (index, kv) in versions.iter().enumerate() {
            // An overwritten version can be read at old revisions until the compaction reaches its successor.
            let is_still_readable = versions.get(index + 1).is_some_and(|next| next.mod_revision > compacted);
            let in_history = kv.mod_revision >= compacted;
            let is_tombstone = kv.version == 0;
            let is_retained = if is_tombstone { in_history } else { is_still_readable };
            if is_retained {
                bytes += kv_bytes(kv) + VERSION_OVERHEAD_BYTES;
            }
            if in_history {
                bytes += EVENT_OVERHEAD_BYTES;
            }
        }
    }
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 250, max_shrink_iters: 4000, ..ProptestConfig::default() })]

    #[test]
    fn the_state_machine_matches_the_model(steps in proptest::collection::vec(step(), 1..140)) {
        let mut harness = Harness::new();
        for step in steps {
            harness.step(step);
            prop_assert_eq!(harness.store.core.state_hash(), harness.store.core.recompute_hash());
        }
        assert_matches_model(&harness.store.core, &harness.model);
        while !harness.store.core.sweep(3) {} // Frees all compacted versions, three events at a time.
        assert_matches_model(&harness.store.core, &harness.model);
        prop_assert_eq!(harness.store.core.history_bytes(), history_bytes(&harness.model));

        // Incremental checkpoints hold as many key versions as a full checkpoint, so they keep no compacted version.
        harness.step(Step::BeginIncremental);
        harness.step(Step::FinishIncremental);
        assert_matches_model(&harness.saved.load().unwrap(), &harness.model);
        let full_checkpoint = harness.store.core.freeze().step(usize::MAX);
        let versions_in_full = full_checkpoint.iter().filter(|(key, _)| key[0] == VERSION_TAG).count();
        prop_assert_eq!(harness.saved.versions(), versions_in_full);

        // A replica that applies the whole log reaches the same state.
        let mut replica = Core::new();
        replay(&mut replica, &harness.store.log);
        prop_assert_eq!(replica.state_hash(), harness.store.core.state_hash());
        prop_assert_eq!(replica.applied(), harness.store.core.applied());

        // So does a replica that loads a checkpoint of the final state.
        let mut frozen = replica.freeze();
        let records: Vec<Record> = export_in_chunks(&mut frozen, 64).collect();
        let restored = Core::import(records.into_iter()).unwrap();
        assert_matches_model(&restored, &harness.model);
        while !replica.sweep(1000) {}
        prop_assert_eq!(restored.history_bytes(), replica.history_bytes());
    }
}
