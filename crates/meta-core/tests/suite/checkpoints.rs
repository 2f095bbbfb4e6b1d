//! Tests checkpoints, the state machine's snapshots. `freeze` takes a point-in-time view, which is exported
//! as key-value *records*. Old formats must still load, and corrupt records must be rejected.

use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use meta_core::{ClusterInfo, Core, EntryPosition, ImportError, Record};
use meta_types::{
    Alarm, AlarmKind, Command, DeleteRangeRequest, KeyRange, Op, PutRequest, RangeRequest, Rejection,
    Response, Sequenced, Txn,
};

use crate::rig::Rig;

fn put(key: &'static [u8], value: &'static str, lease: i64) -> Command {
    let (key, value) = (Bytes::from_static(key), Bytes::from(value));
    Command::Put(PutRequest { key, value, lease, ..PutRequest::default() })
}

fn delete(key: &'static str) -> Command {
    Command::DeleteRange(DeleteRangeRequest { range: KeyRange::one(key), prev_kv: false })
}

/// Returns the state of the golden checkpoints: keys, history, a compaction, leases and two starts of a member.
pub fn sample() -> Rig {
    let mut rig = Rig::new();
    rig.skip(); // An entry without commands.
    rig.set_lease_time(1_500);
    let txn = Txn { success: vec![Op::put("t2", "x"), Op::put("t1", "y")], ..Txn::default() };
    for command in [
        Command::SetCluster { cluster_id: 42, name: "golden".into(), feature_level: 1 },
        Command::LeaseGrant { id: 7, ttl: 60 },
        Command::LeaseGrant { id: -7, ttl: 5 },
        put(b"a", "1", 0),
        put(b"a", "2", 7),
        put(b"a\0b", "binary \0 key", -7),
        put(b"gone", "early", 0),
        delete("gone"),
        put(b"b", "1", 0),
        Command::Txn(txn),
        delete("b"),
        Command::Compact(8),
        put(b"a", "3", 7),
    ] {
        rig.run(command).unwrap();
    }
    rig.origin.boot = 101; // The id of the member's second start.
    rig.run(Command::RegisterOrigin).unwrap();
    rig.low_water = rig.next_seq + 1; // Skip sequence numbers, so that the deduplication state has gaps.
    rig.next_seq += 3;
    rig.run(put(b"last", "one", 0)).unwrap();
    rig
}

fn export(core: &Core, step_bytes: usize) -> Vec<Record> {
    let mut frozen = core.freeze();
    let steps = std::iter::from_fn(|| Some(frozen.step(step_bytes)).filter(|step| !step.is_empty()));
    let records = steps.flatten().collect();
    assert_eq!(frozen.is_sound(), Some(true)); // The records have the state's hash.
    records
}

fn golden_file() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata/checkpoint-v1.hex")
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|i| u8::from_str_radix(&text[i..i + 2], 16).unwrap()).collect()
}

#[test]
fn format_1_matches_its_golden_file_and_loads() {
    let rig = sample();
    let lines = export(&rig.core, usize::MAX).into_iter().map(|(k, v)| format!("{} {}\n", hex(&k), hex(&v)));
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
    assert_eq!(loaded.state_hash(), rig.core.state_hash());
    assert_eq!(loaded.applied(), rig.core.applied());
    assert_eq!(loaded.revision(), 11);
    assert_eq!(loaded.lease(7), rig.core.lease(7));
    assert_eq!(loaded.history(8, 99), rig.core.history(8, 99));
}

#[test]
fn the_export_step_size_does_not_change_the_records() {
    let rig = sample();
    let complete = export(&rig.core, usize::MAX);
    assert_eq!(export(&rig.core, 1), complete);
    assert!(complete.is_sorted_by(|a, b| a.0 < b.0));
    let mut frozen = rig.core.freeze();
    assert_eq!(frozen.step(1).len(), 1); // A step returns at least one record.
}

#[test]
fn missing_reordered_or_corrupt_records_are_rejected() {
    let rig = sample();
    let complete = export(&rig.core, usize::MAX);
    for missing in 0..complete.len() {
        let mut incomplete = complete.clone();
        incomplete.remove(missing);
        assert!(Core::import(incomplete.into_iter()).is_err(), "record {missing} is missing");
    }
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
            changed[position].1[bit / 8] ^= 1 << (bit % 8);
            match Core::import(changed.into_iter()) {
                Err(_) => {}
                // The import may miss a flipped bit in an old version, which only the file's checksum covers.
                Ok(core) => assert_eq!(core.state_hash(), rig.core.state_hash()),
            }
        }
    }
}

#[test]
fn later_writes_do_not_change_a_frozen_state() {
    let mut rig = sample();
    let expected = export(&rig.core, usize::MAX);
    let mut frozen = rig.core.freeze();
    let mut found = rig.core.export_step(&mut frozen, 100);
    for n in 0..200 {
        let key = Bytes::from(format!("later/{n}"));
        rig.run(Command::Put(PutRequest { key, ..PutRequest::default() })).unwrap();
        rig.run(Command::LeaseKeepAlive { ids: vec![7, -7] }).unwrap();
    }
    rig.run(Command::LeaseRevoke { id: 7 }).unwrap();
    rig.run(Command::Compact(rig.core.revision())).unwrap();
    rig.core.sweep(usize::MAX); // Frees the compacted versions.
    loop {
        let step = rig.core.export_step(&mut frozen, 100);
        if step.is_empty() {
            break;
        }
        found.extend(step);
    }
    assert_eq!(found, expected);
    rig.core.thaw(frozen);
}

#[test]
fn deduplication_survives_a_checkpoint() {
    let rig = sample();
    let core = Core::import(export(&rig.core, 50).into_iter()).unwrap();
    let mut restored = Rig { core, ..sample() };
    let mut batch = restored.batch(vec![put(b"new", "1", 0)], None);
    let applied_seq = restored.next_seq - 2; // The sequence number of the last put in `sample`.
    batch.commands.push(Sequenced { seq: applied_seq, command: put(b"twice", "1", 0) });
    let applied = restored.apply(batch);
    assert_eq!(applied.outcomes.len(), 1, "the second sequence number was applied before the checkpoint");
    assert!(matches!(applied.outcomes[0].1.result, Ok(Response::Put(_))));
    assert_eq!(restored.core.range(&RangeRequest::get("twice")).unwrap().count, 0);
}

/// An alarm's record key is the tag, the member id (8 bytes) and the kind (2 = corrupt). A checkpoint without alarms has
/// no such record, so that a release that predates alarms can read the checkpoint.
#[test]
fn an_alarm_is_a_record_of_its_own() {
    const ALARM_TAG: u8 = 0x14;
    let mut rig = sample();
    let before = export(&rig.core, usize::MAX);
    let alarm = Alarm { member: 0x0102, kind: AlarmKind::Corrupt };
    rig.run(Command::SetAlarm { alarm, raised: true }).unwrap();
    let with_alarm = export(&rig.core, usize::MAX);
    let alarm_records: Vec<_> = with_alarm.iter().filter(|(key, _)| key[0] == ALARM_TAG).collect();
    assert_eq!(alarm_records, [&(vec![ALARM_TAG, 0, 0, 0, 0, 0, 0, 1, 2, 2], vec![])]);
    assert_eq!(with_alarm.len(), before.len() + 1);
    let loaded = Core::import(with_alarm.into_iter()).unwrap();
    assert_eq!((loaded.alarms(), loaded.state_hash()), (rig.core.alarms(), rig.core.state_hash()));
    rig.run(Command::SetAlarm { alarm, raised: false }).unwrap();
    assert_eq!(export(&rig.core, usize::MAX).len(), before.len());
}

#[test]
fn the_hash_of_a_revision_does_not_depend_on_freeing_compacted_versions() {
    let mut rig = sample();
    let revision = rig.core.revision();
    let hash_at = |core: &Core, revision| core.snapshot().hash_at(revision).unwrap();
    let original_hash = hash_at(&rig.core, revision);
    rig.run(put(b"later", "1", 0)).unwrap();
    assert_eq!(hash_at(&rig.core, revision), original_hash, "later writes do not change the hash");
    assert_ne!(hash_at(&rig.core, 0), original_hash); // 0 means the newest revision.
    let other = Core::import(export(&rig.core, usize::MAX).into_iter()).unwrap();
    assert_eq!(hash_at(&other, revision), original_hash);
    rig.run(Command::Compact(revision)).unwrap();
    let unswept = hash_at(&rig.core, revision);
    rig.core.sweep(usize::MAX);
    assert_eq!(hash_at(&rig.core, revision), unswept);
    assert!(rig.core.snapshot().hash_at(revision - 1).is_err());
    assert!(rig.core.snapshot().hash_at(revision + 2).is_err());
}

/// The *feature level* is the cluster's protocol version. `hash_kv` takes it as its second argument.
#[test]
fn hash_kv_includes_the_history_only_below_feature_level_5() {
    let mut rig = sample();
    for value in ["1", "2"] {
        rig.run(put(b"overwritten", value, 0)).unwrap();
    }
    let revision = rig.core.revision();
    let before = rig.core.snapshot();
    rig.run(Command::Compact(revision)).unwrap();
    let after = rig.core.snapshot();
    assert_eq!(before.hash_kv(revision, 5).unwrap(), after.hash_kv(revision, 5).unwrap());
    assert_ne!(before.hash_kv(revision, 4), after.hash_kv(revision, 4));
    assert_eq!(before.hash_kv(revision, 4), before.hash_at(revision));
}

#[test]
fn a_restore_bumps_the_revision_and_keeps_leases() {
    let rig = sample();
    let cluster = ClusterInfo { cluster_id: 43, name: "again".into(), feature_level: 2 };
    let start = EntryPosition { index: 1, term: 1 };
    let before = rig.core.range(&RangeRequest::prefix("")).unwrap();
    let lease = rig.core.lease(7);
    let old = rig.core.revision(); // The restore from a backup raises the revision by 1,000.
    let restored = Core::import(export(&rig.core, 99).into_iter()).unwrap().restored(cluster, start, 1_000);
    assert_eq!(restored.state_hash(), restored.recompute_hash());
    // The restored state's first checkpoint loads, and accepts writes.
    let core = Core::import(export(&restored, 99).into_iter()).unwrap();
    assert_eq!(core.state_hash(), restored.state_hash());
    let mut rig = Rig { core, next_seq: 1, low_water: 1, log: vec![(start, None)], ..rig };
    assert_eq!(rig.core.range(&RangeRequest::prefix("")).unwrap(), before);
    assert_eq!(
        (rig.core.revision(), rig.core.compact_revision(), rig.core.lease(7)),
        (old + 1_000, old + 1_000, lease)
    );
    assert_eq!(rig.core.history(old, 9).err(), Some(Rejection::Compacted { compact_revision: old + 1_000 }));
    assert_eq!(rig.core.history(old + 1_000, 9), Ok(vec![]));
    rig.run(Command::RegisterOrigin).unwrap();
    assert_eq!(rig.outcome(put(b"a", "new", 0)).revision, old + 1_001);
    assert_eq!(rig.core.history(old + 1_000, 9).unwrap().len(), 1);
    rig.run(Command::Compact(old + 1_001)).unwrap();
    rig.core.sweep(usize::MAX);
    assert_eq!(rig.core.state_hash(), rig.core.recompute_hash());
}

#[test]
fn an_empty_store_survives_a_checkpoint() {
    let core = Core::import(export(&Core::new(), 1).into_iter()).unwrap();
    assert_eq!((core.revision(), core.applied(), core.cluster()), (1, None, None));
    assert_eq!(core.state_hash(), Core::new().state_hash());
    assert_eq!(
        Core::import(Vec::<Record>::new().into_iter()).err(),
        Some(ImportError::Broken("the header is missing"))
    );
}

/// A *sweep* frees compacted versions, a few with each entry. `sweep(budget)` returns true if none remain.
#[test]
fn a_checkpoint_during_a_sweep_equals_one_after_it() {
    let mut rig = Rig::new();
    for batch in 0..40 {
        // First put one key 2,000 times, so that its events use up one entry's sweep budget. Then put 1,000 keys twice.
        let key = |n| {
            if batch < 20 { "busy".into() } else { Bytes::from(format!("k{}", (batch * 100 + n) % 1_000)) }
        };
        let puts = (0..100).map(|n| Command::Put(PutRequest { key: key(n), ..PutRequest::default() }));
        let batch = rig.batch(puts.collect(), None);
        rig.apply(batch);
    }
    rig.run(Command::Compact(4_000)).unwrap();
    assert!(!rig.core.sweep(0), "one entry does not sweep 4,000 events");
    let before = export(&rig.core, 1_000);
    let bytes = rig.core.history_bytes();
    assert_eq!(rig.core.compaction_for(0), None, "no compaction starts during a sweep");
    assert!(rig.core.sweep(usize::MAX));
    assert_eq!(export(&rig.core, 1_000), before);
    assert!(rig.core.history_bytes() < bytes / 100);
}

#[test]
fn compacting_to_a_size_limit_removes_no_more_history_than_needed() {
    let mut rig = Rig::new();
    for n in 0..200u8 {
        let request = PutRequest { key: "k".into(), value: vec![n; 500].into(), ..PutRequest::default() };
        rig.run(Command::Put(request)).unwrap();
    }
    let bytes = rig.core.history_bytes();
    assert_eq!(rig.core.compaction_for(bytes), None); // Within the limit: no revision to compact to.
    let revision = rig.core.compaction_for(bytes / 2).unwrap();
    rig.run(Command::Compact(revision)).unwrap();
    assert!(rig.core.sweep(usize::MAX));
    let remaining = rig.core.history_bytes();
    assert!(remaining <= bytes / 2 && remaining > bytes / 2 - 2_000, "{remaining} of {bytes}");
    let all = rig.core.compaction_for(0).unwrap();
    assert_eq!(all, rig.core.revision());
}
