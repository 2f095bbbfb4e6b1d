//! Tests checkpoints, the state machine's snapshots. `freeze` takes a point-in-time view, which is exported
//! as key-value *records*. Old formats must still load, and corrupt records must be rejected.

use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use kv_types::{
    Alarm, AlarmKind, Command, DeleteRangeRequest, KeyRange, Op, PutRequest, RangeRequest, Rejection,
    Response, Sequenced, Txn,
};
use state_machine::{ClusterInfo, Core, EntryPosition, ImportError, Record};

use crate::rig::{NO_LEASE, TestStore, export_in_chunks, first_result};

fn put(key: &'static [u8], value: &'static str) -> Command {
    put_with_lease(key, value, NO_LEASE)
}

fn put_with_lease(key: &'static [u8], value: &'static str, lease: i64) -> Command {
    let (key, value) = (Bytes::from_static(key), Bytes::from(value));
    Command::Put(PutRequest { key, value, lease, ..PutRequest::default() })
}

fn delete(key: &'static str) -> Command {
    Command::DeleteRange(DeleteRangeRequest { range: KeyRange::one(key), prev_kv: false })
}

/// Returns the state of the golden checkpoints: keys, history, a compaction, leases and two starts of a member.
pub(crate) fn sample() -> TestStore {
    let mut store = TestStore::new();
    store.apply_empty_entry();
    store.set_lease_time_ms(1_500);
    let txn = Txn { success: vec![Op::put("t2", "x"), Op::put("t1", "y")], ..Txn::default() };
    for command in [
        Command::SetCluster { cluster_id: 42, name: "golden".into(), feature_level: 1 },
        Command::LeaseGrant { id: 7, ttl: 60 },
        Command::LeaseGrant { id: -7, ttl: 5 },
        put(b"a", "1"),
        put_with_lease(b"a", "2", 7),
        put_with_lease(b"a\0b", "binary \0 key", -7),
        put(b"gone", "early"),
        delete("gone"),
        put(b"b", "1"),
        Command::Txn(txn),
        delete("b"),
        Command::Compact(8),
        put_with_lease(b"a", "3", 7),
    ] {
        store.run(command).unwrap();
    }
    store.origin.boot = 101; // The id of the member's second start.
    store.run(Command::RegisterOrigin).unwrap();
    store.low_water = store.next_seq + 1; // Skip sequence numbers, so that the deduplication state has gaps.
    store.next_seq += 3;
    store.run(put(b"last", "one")).unwrap();
    store
}

fn export_all(core: &Core) -> Vec<Record> {
    export_in_steps_of(core, usize::MAX)
}

/// Exports the state, about `step_bytes` at a time. The step size must not affect the result, so the tests vary it.
fn export_in_steps_of(core: &Core, step_bytes: usize) -> Vec<Record> {
    let mut frozen = core.freeze();
    let records = export_in_chunks(&mut frozen, step_bytes).collect();
    assert_eq!(frozen.is_sound(), Some(true)); // The records have the state's hash.
    records
}

fn golden_file() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata/checkpoint-v1.hex")
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|i| u8::from_str_radix(&text[i..i + 2], 16).unwrap()).collect()
}

#[test]
fn format_1_matches_its_golden_file_and_loads() {
    let store = sample();
    let lines = export_all(&store.core).into_iter().map(|(k, v)| format!("{} {}\n", hex(&k), hex(&v)));
    let written: String = lines.collect();
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        fs::write(golden_file(), &written).unwrap();
    }
    let golden = fs::read_to_string(golden_file()).unwrap();
    assert_eq!(written, golden, "layout version 1 is frozen: add a new version instead");

    let loaded = Core::import(golden.lines().map(|line| {
        let (key, value) = line.split_once(' ').unwrap();
        (unhex(key), unhex(value))
    }))
    .unwrap();
    assert_eq!(loaded.state_hash(), store.core.state_hash());
    assert_eq!(loaded.applied(), store.core.applied());
    assert_eq!(loaded.revision(), 11);
    assert_eq!(loaded.lease(7), store.core.lease(7));
    let (compact_revision, max_events) = (8, 99);
    assert_eq!(
        loaded.history(compact_revision, max_events),
        store.core.history(compact_revision, max_events)
    );
}

#[test]
fn the_export_step_size_does_not_change_the_records() {
    let store = sample();
    let complete = export_all(&store.core);
    assert_eq!(export_in_steps_of(&store.core, 1), complete);
    assert!(complete.is_sorted_by(|(key, _), (next_key, _)| key < next_key));
    let mut frozen = store.core.freeze();
    assert_eq!(frozen.step(1).len(), 1); // A step returns at least one record.
}

#[test]
fn missing_reordered_or_corrupt_records_are_rejected() {
    let store = sample();
    let complete = export_all(&store.core);
    for missing in 0..complete.len() {
        let mut incomplete = complete.clone();
        incomplete.remove(missing);
        assert!(Core::import(incomplete.into_iter()).is_err(), "record {missing} is missing");
    }
    // Record 0 is the header. Moving it would cause another error.
    for position in 1..complete.len() - 1 {
        let mut swapped = complete.clone();
        swapped.swap(position, position + 1);
        assert_eq!(
            Core::import(swapped.into_iter()).err(),
            Some(ImportError::Broken("records out of order"))
        );
    }
    for (position, (_, value)) in complete.iter().enumerate() {
        for bit in 0..value.len() * 8 {
            let mut changed = complete.clone();
            let (_, changed_value) = &mut changed[position];
            changed_value[bit / 8] ^= 1 << (bit % 8);
            match Core::import(changed.into_iter()) {
                Err(_) => {}
                // The import may miss a flipped bit in an old version, which only the file's checksum covers.
                Ok(core) => assert_eq!(core.state_hash(), store.core.state_hash()),
            }
        }
    }
}

#[test]
fn later_writes_do_not_change_a_frozen_state() {
    let mut store = sample();
    let expected = export_all(&store.core);
    let mut frozen = store.core.freeze();
    let mut found = frozen.step(100);
    for n in 0..200 {
        let key = Bytes::from(format!("later/{n}"));
        store.run(Command::Put(PutRequest { key, ..PutRequest::default() })).unwrap();
        store.run(Command::LeaseKeepAlive { ids: vec![7, -7] }).unwrap();
    }
    store.run(Command::LeaseRevoke { id: 7 }).unwrap();
    store.run(Command::Compact(store.core.revision())).unwrap();
    store.core.sweep(usize::MAX); // Frees the compacted versions.
    loop {
        let step = frozen.step(100);
        if step.is_empty() {
            break;
        }
        found.extend(step);
    }
    assert_eq!(found, expected);
}

#[test]
fn deduplication_survives_a_checkpoint() {
    let store = sample();
    let core = Core::import(export_in_steps_of(&store.core, 50).into_iter()).unwrap();
    let mut restored = TestStore { core, ..sample() };
    let applied_seq = restored.next_seq - 1; // The sequence number of the last put in `sample`.
    let mut batch = restored.batch(vec![put(b"new", "1")]);
    batch.commands.push(Sequenced { seq: applied_seq, command: put(b"twice", "1") });
    let applied = restored.apply(batch);
    assert_eq!(applied.outcomes.len(), 1, "the second sequence number was applied before the checkpoint");
    assert!(matches!(first_result(&applied), Ok(Response::Put(_))));
    assert_eq!(restored.core.range(&RangeRequest::get("twice")).unwrap().count, 0);
}

/// An alarm's record key is the tag, the member id (8 bytes) and the kind. A checkpoint without alarms has
/// no such record.
#[test]
fn an_alarm_is_a_record_of_its_own() {
    const ALARM_TAG: u8 = 0x14;
    const CORRUPT_KIND: u8 = 2;
    let mut store = sample();
    let before = export_all(&store.core);
    let alarm = Alarm { member: 0x0102, kind: AlarmKind::Corrupt };
    store.run(Command::SetAlarm { alarm, raised: true }).unwrap();
    let with_alarm = export_all(&store.core);
    let alarm_records: Vec<_> = with_alarm.iter().filter(|(key, _)| key[0] == ALARM_TAG).collect();
    let (expected_key, empty_value) = (vec![ALARM_TAG, 0, 0, 0, 0, 0, 0, 0x01, 0x02, CORRUPT_KIND], vec![]);
    assert_eq!(alarm_records, [&(expected_key, empty_value)]);
    assert_eq!(with_alarm.len(), before.len() + 1);
    let loaded = Core::import(with_alarm.into_iter()).unwrap();
    assert_eq!(loaded.alarms(), store.core.alarms());
    assert_eq!(loaded.state_hash(), store.core.state_hash());
    store.run(Command::SetAlarm { alarm, raised: false }).unwrap();
    assert_eq!(export_all(&store.core).len(), before.len());
}

#[test]
fn the_hash_of_a_revision_does_not_depend_on_freeing_compacted_versions() {
    let mut store = sample();
    let revision = store.core.revision();
    let hash_kv = |core: &Core, revision| core.snapshot().hash_kv(revision).unwrap();
    let original_hash = hash_kv(&store.core, revision);
    store.run(put(b"later", "1")).unwrap();
    assert_eq!(hash_kv(&store.core, revision), original_hash, "later writes do not change the hash");
    assert_ne!(hash_kv(&store.core, 0), original_hash); // 0 means the newest revision.
    let other = Core::import(export_all(&store.core).into_iter()).unwrap();
    assert_eq!(hash_kv(&other, revision), original_hash);
    store.run(Command::Compact(revision)).unwrap();
    let unswept = hash_kv(&store.core, revision);
    store.core.sweep(usize::MAX);
    assert_eq!(hash_kv(&store.core, revision), unswept);
    assert!(store.core.snapshot().hash_kv(revision - 1).is_err(), "a compacted revision");
    assert!(store.core.snapshot().hash_kv(revision + 2).is_err(), "a future revision");
}

/// `hash_kv` computes the response to etcd's `HashKV`. The two snapshots have the same live keys, but only the first has
/// their history.
#[test]
fn hash_kv_does_not_include_the_history() {
    let mut store = sample();
    for value in ["1", "2"] {
        store.run(put(b"overwritten", value)).unwrap();
    }
    let revision = store.core.revision();
    let before = store.core.snapshot();
    store.run(Command::Compact(revision)).unwrap();
    let after = store.core.snapshot();
    assert_eq!(before.hash_kv(revision).unwrap(), after.hash_kv(revision).unwrap());
}

#[test]
fn a_restore_bumps_the_revision_and_keeps_leases() {
    let store = sample();
    let cluster = ClusterInfo { cluster_id: 43, name: "again".into(), feature_level: 2 };
    let start = EntryPosition { index: 1, term: 1 };
    let before = store.core.range(&RangeRequest::prefix("")).unwrap();
    let lease = store.core.lease(7);
    let old_revision = store.core.revision();
    let (bump, max_events) = (1_000, 9);
    let restored =
        Core::import(export_in_steps_of(&store.core, 99).into_iter()).unwrap().restored(cluster, start, bump);
    assert_eq!(restored.state_hash(), restored.recompute_hash());
    // The restored state's first checkpoint loads, and accepts writes.
    let core = Core::import(export_in_steps_of(&restored, 99).into_iter()).unwrap();
    assert_eq!(core.state_hash(), restored.state_hash());
    let mut store = TestStore { core, next_seq: 1, low_water: 1, log: vec![(start, None)], ..store };
    assert_eq!(store.core.range(&RangeRequest::prefix("")).unwrap(), before);
    assert_eq!(store.core.revision(), old_revision + bump);
    assert_eq!(store.core.compact_revision(), old_revision + bump);
    assert_eq!(store.core.lease(7), lease);
    assert_eq!(
        store.core.history(old_revision, max_events).err(),
        Some(Rejection::Compacted { compact_revision: old_revision + bump })
    );
    assert_eq!(store.core.history(old_revision + bump, max_events), Ok(vec![]));
    // A restore discards the deduplication state, so the proposer must register again.
    store.run(Command::RegisterOrigin).unwrap();
    assert_eq!(store.outcome_of(put(b"a", "new")).revision, old_revision + bump + 1);
    assert_eq!(store.core.history(old_revision + bump, max_events).unwrap().len(), 1);
    store.run(Command::Compact(old_revision + bump + 1)).unwrap();
    store.core.sweep(usize::MAX);
    assert_eq!(store.core.state_hash(), store.core.recompute_hash());
}

#[test]
fn an_empty_store_survives_a_checkpoint() {
    let core = Core::import(export_in_steps_of(&Core::new(), 1).into_iter()).unwrap();
    assert_eq!(core.revision(), 1);
    assert_eq!(core.applied(), None);
    assert_eq!(core.cluster(), None);
    assert_eq!(core.state_hash(), Core::new().state_hash());
    assert_eq!(
        Core::import(Vec::<Record>::new().into_iter()).err(),
        Some(ImportError::Broken("the header is missing"))
    );
}

/// A *sweep* frees compacted versions, a few with each entry. `sweep(budget)` returns true if none remain.
#[test]
fn a_checkpoint_during_a_sweep_equals_one_after_it() {
    let mut store = TestStore::new();
    for batch in 0..40 {
        // First put one key 2,000 times, so that its events use up one entry's sweep budget. Then put 1,000 keys twice.
        let key = |n| {
            if batch < 20 { "busy".into() } else { Bytes::from(format!("k{}", (batch * 100 + n) % 1_000)) }
        };
        let puts = (0..100).map(|n| Command::Put(PutRequest { key: key(n), ..PutRequest::default() }));
        let batch = store.batch(puts.collect());
        store.apply(batch);
    }
    store.run(Command::Compact(4_000)).unwrap();
    // A budget of 0 frees nothing, and only reports whether the sweep has finished.
    assert!(!store.core.sweep(0), "one entry does not sweep 4,000 events");
    let before = export_in_steps_of(&store.core, 1_000);
    let bytes = store.core.history_bytes();
    assert_eq!(store.core.compaction_for(0), None, "no compaction starts during a sweep");
    assert!(store.core.sweep(usize::MAX));
    assert_eq!(export_in_steps_of(&store.core, 1_000), before);
    assert!(store.core.history_bytes() < bytes / 100);
}

#[test]
fn compacting_to_a_size_limit_removes_no_more_history_than_needed() {
    let mut store = TestStore::new();
    for n in 0..200u8 {
        let request = PutRequest { key: "k".into(), value: vec![n; 500].into(), ..PutRequest::default() };
        store.run(Command::Put(request)).unwrap();
    }
    let bytes = store.core.history_bytes();
    assert_eq!(store.core.compaction_for(bytes), None); // Within the limit: no revision to compact to.
    let revision = store.core.compaction_for(bytes / 2).unwrap();
    store.run(Command::Compact(revision)).unwrap();
    assert!(store.core.sweep(usize::MAX));
    let remaining = store.core.history_bytes();
    // The history ends up just below the limit: within a few versions of 500 bytes.
    assert!(remaining <= bytes / 2 && remaining > bytes / 2 - 2_000, "{remaining} of {bytes}");
    // A limit of 0 bytes compacts up to the current revision.
    assert_eq!(store.core.compaction_for(0).unwrap(), store.core.revision());
}
