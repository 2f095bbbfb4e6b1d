//! Runs random steps on the state machine and on the reference model, and compares them after each step. A checkpoint
//! that is loaded and then given the rest of the log must reach the same state.

use bytes::Bytes;
use meta_core::{ClusterInfo, Core, Frozen, KeyChanges, Record};
use meta_model::Model;
use meta_types::{
    Batch, Command, KeyRange, KeyValue, LeaseStamp, Op, Origin, RangeRequest, Rejection, Sequenced, Txn,
    codec,
};
use proptest::prelude::*;

use crate::increments::Saved;
use crate::rig::{Rig, replay};
use crate::strategies::{command, lease, range_request, reading_txn};

#[derive(Debug, Clone)]
enum Step {
    /// Proposes new commands, and optionally advances lease time by some milliseconds.
    Propose(Vec<Command>, Option<u64>),
    /// Proposes a lease time from an earlier term, which must be ignored.
    StaleStamp(u64),
    /// Proposes the n-th batch from the end again.
    Duplicate(usize),
    /// Raises the low-water mark to n below the next sequence number.
    RaiseLowWater(u64),
    /// Restarts the member, which registers a new origin.
    Reboot,
    /// Delivers a delayed command from the member's previous boot: a registration if true, otherwise a lease tick.
    FromPreviousBoot(bool),
    NewTerm,
    EmptyEntry,
    Range(RangeRequest),
    ReadTxn(Txn),
    History(i64, usize),
    ExpireDue,
    Lease(i64),
    Freeze,
    Export(usize),
    Sweep(usize),
    /// Begins an incremental checkpoint, and abandons one that is in progress.
    BeginIncrement,
    FinishIncrement,
    /// Restarts from the last incremental checkpoint.
    LoadIncrement,
    MarkUnsaved,
}

fn step() -> impl Strategy<Value = Step> {
    let commands = proptest::collection::vec(command(), 1..4);
    prop_oneof![
        30 => (commands, prop::option::of(0..2500u64)).prop_map(|(c, t)| Step::Propose(c, t)),
        1 => (0..9_000u64).prop_map(Step::StaleStamp),
        3 => (0..6usize).prop_map(Step::Duplicate),
        2 => (0..5u64).prop_map(Step::RaiseLowWater),
        1 => Just(Step::Reboot),
        1 => any::<bool>().prop_map(Step::FromPreviousBoot),
        1 => Just(Step::NewTerm),
        1 => Just(Step::EmptyEntry),
        20 => range_request().prop_map(Step::Range),
        4 => reading_txn().prop_map(Step::ReadTxn),
        4 => (0..30i64, 1..8usize).prop_map(|(from, max)| Step::History(from, max)),
        2 => Just(Step::ExpireDue),
        2 => lease().prop_map(Step::Lease),
        2 => Just(Step::Freeze),
        4 => (1..900usize).prop_map(Step::Export),
        1 => (0..4usize).prop_map(Step::Sweep),
        7 => Just(Step::BeginIncrement),
        9 => Just(Step::FinishIncrement),
        2 => Just(Step::LoadIncrement),
        1 => Just(Step::MarkUnsaved),
    ]
}

/// A checkpoint in progress: the frozen state, the model at that time, and the records exported so far.
struct Pinned {
    frozen: Frozen,
    model: Model,
    records: Vec<Record>,
}

struct Harness {
    rig: Rig,
    model: Model,
    time_ms: u64,
    boots: u64,
    pinned: Option<Pinned>,
    increment: Option<(Frozen, KeyChanges)>,
    saved: Saved,
}

impl Harness {
    fn new() -> Self {
        let rig = Rig::new();
        let mut model = Model::default();
        if let (position, Some(batch)) = &rig.log[0] {
            model.apply(position.term, batch);
        }
        Self { rig, model, time_ms: 0, boots: 100, pinned: None, increment: None, saved: Saved::default() }
    }

    /// Converts a generated offset to a revision: 1 is the current revision, 0 the next, and `i64::MAX` means unset.
    fn revision(&self, back: i64) -> i64 {
        if back == i64::MAX { 0 } else { self.model.keys.revision() + 1 - back }
    }

    fn resolve_range(&self, mut request: RangeRequest) -> RangeRequest {
        request.revision = self.revision(request.revision);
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

    fn resolve_command(&self, command: Command) -> Command {
        match command {
            Command::Compact(back) => Command::Compact(self.revision(back)),
            Command::Txn(txn) => Command::Txn(self.resolve_txn(txn)),
            Command::LeaseExpire { term, ids } => Command::LeaseExpire { term: self.rig.term - term, ids },
            other => other,
        }
    }

    fn apply(&mut self, batch: Batch) {
        let position = self.rig.next_position();
        // The batch must survive the log's codec.
        let bytes = codec::encode(1, &batch).unwrap();
        assert_eq!(codec::decode::<Batch>(1, &bytes).unwrap(), batch);
        let expected = self.model.apply(position.term, &batch);
        let applied = self.rig.apply(batch);
        let outcomes: Vec<_> = expected.iter().map(|result| (result.seq, result.outcome.clone())).collect();
        assert_eq!(applied.outcomes, outcomes);
        assert_eq!(applied.events(), expected.into_iter().flat_map(|done| done.events).collect::<Vec<_>>());
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Propose(commands, advance) => {
                self.time_ms += advance.unwrap_or(0);
                let commands = commands.into_iter().map(|command| self.resolve_command(command)).collect();
                let batch = self.rig.batch(commands, advance.map(|_| self.time_ms));
                self.apply(batch);
            }
            Step::StaleStamp(ms) => {
                let mut batch = self.rig.batch(vec![Command::LeaseTick], None);
                batch.stamp = Some(LeaseStamp { term: self.rig.term - 1, lease_time_ms: self.time_ms + ms });
                self.apply(batch);
            }
            Step::Duplicate(back) => {
                let before = self.rig.log.iter().rev().filter_map(|(_, batch)| batch.clone()).nth(back);
                before.into_iter().for_each(|batch| self.apply(batch));
            }
            Step::RaiseLowWater(back) => {
                self.rig.low_water = self.rig.low_water.max(self.rig.next_seq.saturating_sub(back));
            }
            Step::Reboot => {
                self.boots += 1;
                self.rig.origin.boot = self.boots;
                (self.rig.next_seq, self.rig.low_water) = (1, 1);
                let batch = self.rig.batch(vec![Command::RegisterOrigin], None);
                self.apply(batch);
            }
            Step::FromPreviousBoot(registers) => self.deliver_from_previous_boot(registers),
            Step::NewTerm => self.rig.term += 1,
            Step::EmptyEntry => self.rig.skip(),
            Step::ExpireDue => {
                let ids = self.rig.core.due_leases(10);
                let term = self.rig.term;
                let batch = self.rig.batch(vec![Command::LeaseExpire { term, ids }], Some(self.time_ms));
                self.apply(batch);
            }
            Step::Freeze if self.pinned.is_none() => {
                let frozen = self.rig.core.freeze();
                self.pinned = Some(Pinned { frozen, model: self.model.clone(), records: Vec::new() });
            }
            Step::Freeze => {}
            Step::Export(bytes) => self.export(bytes),
            Step::Sweep(budget) => {
                self.rig.core.sweep(budget);
            }
            Step::BeginIncrement => self.increment = Some(self.rig.core.freeze_increment()),
            Step::FinishIncrement => {
                self.increment
                    .take()
                    .into_iter()
                    .for_each(|begun| self.saved.save(&mut self.rig.core, begun));
            }
            Step::LoadIncrement => self.saved.load().into_iter().for_each(|core| self.continue_with(core)),
            Step::MarkUnsaved => {
                self.increment = None;
                self.rig.core.mark_unsaved();
            }
            read => self.read(read),
        }
    }

    fn deliver_from_previous_boot(&mut self, registers: bool) {
        let origin = Origin { member: 1, boot: self.boots.saturating_sub(1).max(99) };
        let command = if registers { Command::RegisterOrigin } else { Command::LeaseTick };
        let commands = vec![Sequenced { seq: 1, command }];
        // Boot 99 never registered. Skip its registration, which would retire the current boot.
        if origin.boot > 99 || !registers {
            self.apply(Batch { origin, low_water: 1, stamp: None, commands });
        }
    }

    fn read(&self, step: Step) {
        let core = &self.rig.core;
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
                let txn = self.resolve_txn(txn);
                let command = Command::Txn(txn.clone());
                let mut scratch_model = self.model.clone();
                let seq = self.rig.next_seq;
                let batch = Batch {
                    origin: self.rig.origin,
                    low_water: 1,
                    stamp: None,
                    commands: vec![Sequenced { seq, command }],
                };
                let applied = scratch_model.apply(self.rig.term, &batch);
                let expected = applied[0].outcome.result.clone();
                assert_eq!(core.read_txn(&txn).map(meta_types::Response::Txn), expected, "{txn:?}");
            }
            Step::History(back, max) => {
                let from = self.revision(back);
                let found = core.history(from, max);
                let all = keys.history(from);
                if let (Ok(found), Ok(all)) = (&found, &all) {
                    assert_eq!(found[..], all[..found.len()]);
                    assert_eq!(found.is_empty(), all.is_empty());
                    let events: usize = found.iter().map(|revision| revision.events.len()).sum();
                    assert!(found.len() <= 1 || events <= max);
                } else {
                    assert_eq!(found, all);
                }
            }
            Step::Lease(id) => {
                let expected = leases.get(id).map(|lease| meta_core::LeaseInfo {
                    id,
                    ttl_s: lease.ttl_s,
                    remaining_ms: lease.due_ms.saturating_sub(leases.now_ms()),
                    keys: keys.on_lease(id),
                });
                assert_eq!(core.lease(id), expected);
            }
            other => unreachable!("{other:?} is not a read"),
        }
    }

    fn export(&mut self, bytes: usize) {
        let Some(mut pinned) = self.pinned.take() else { return };
        let records = self.rig.core.export_step(&mut pinned.frozen, bytes);
        if !records.is_empty() {
            pinned.records.extend(records);
            self.pinned = Some(pinned);
            return;
        }
        assert_eq!(pinned.frozen.is_sound(), Some(true));
        let restored = Core::import(pinned.records.iter().cloned()).unwrap();
        assert_matches_model(&restored, &pinned.model);
        assert_eq!(restored.state_hash(), pinned.frozen.state_hash());
        self.continue_with(restored);
    }

    /// Applies the rest of the log to a state from a checkpoint, which is tested from here on.
    fn continue_with(&mut self, mut restored: Core) {
        replay(&mut restored, &self.rig.log);
        (self.rig.core, self.increment) = (restored, None);
    }
}

/// Asserts that the whole observable state equals the model's.
fn assert_matches_model(core: &Core, model: &Model) {
    let keys = &model.keys;
    let compacted = keys.compacted().unwrap_or(0);
    let everything = KeyRange::prefix(Bytes::new());
    assert_eq!(core.revision(), keys.revision());
    assert_eq!(core.compact_revision(), compacted);
    assert_eq!(core.state_hash(), core.recompute_hash());
    assert_eq!(
        core.live_bytes(),
        keys.live(&everything, keys.revision()).iter().map(|kv| size(kv)).sum::<u64>()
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

fn size(kv: &KeyValue) -> u64 {
    (kv.key.len() + kv.value.len()) as u64
}

/// Computes from the model how many bytes old versions, tombstones and events occupy.
fn history_bytes(model: &Model) -> u64 {
    let compacted = model.keys.compacted().unwrap_or(0);
    let mut bytes = 0;
    for versions in model.keys.versions() {
        for (n, kv) in versions.iter().enumerate() {
            let readable = versions.get(n + 1).is_some_and(|next| next.mod_revision > compacted);
            let in_history = kv.mod_revision >= compacted;
            if kv.version == 0 && in_history || kv.version > 0 && readable {
                bytes += size(kv) + 160;
            }
            bytes += if in_history { 96 } else { 0 };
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
            prop_assert_eq!(harness.rig.core.state_hash(), harness.rig.core.recompute_hash());
        }
        assert_matches_model(&harness.rig.core, &harness.model);
        while !harness.rig.core.sweep(3) {}
        assert_matches_model(&harness.rig.core, &harness.model);
        prop_assert_eq!(harness.rig.core.history_bytes(), history_bytes(&harness.model));

        // Incremental checkpoints leave no compacted version behind.
        harness.step(Step::BeginIncrement);
        harness.step(Step::FinishIncrement);
        assert_matches_model(&harness.saved.load().unwrap(), &harness.model);
        let retained = harness.rig.core.freeze().step(usize::MAX).iter().filter(|(key, _)| key[0] == 0x13).count();
        prop_assert_eq!(harness.saved.versions(), retained);

        // A replica that applies the whole log reaches the same state.
        let mut other = Core::new();
        replay(&mut other, &harness.rig.log);
        prop_assert_eq!(other.state_hash(), harness.rig.core.state_hash());
        prop_assert_eq!(other.applied(), harness.rig.core.applied());

        // So does a replica that loads a checkpoint of the final state.
        let mut frozen = other.freeze();
        let records: Vec<Record> = std::iter::from_fn(|| Some(frozen.step(64)).filter(|out| !out.is_empty())).flatten().collect();
        let restored = Core::import(records.into_iter()).unwrap();
        assert_matches_model(&restored, &harness.model);
        while !other.sweep(1000) {}
        prop_assert_eq!(restored.history_bytes(), other.history_bytes());
    }
}
