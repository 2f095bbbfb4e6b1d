//! Tests that the state machine executes a command at most once, even if it is proposed twice or arrives late.
//! Each start of a member (a *boot*) registers as a new *origin*, which numbers its commands. Commands are rejected if
//! their member has booted again since, or if their number is below the *low-water mark* that their origin has set.
//! `TestStore` drives the state machine without Raft. `batch` only numbers commands, `apply` applies a batch, and `run`
//! does both. The file also tests replayed and missing log entries, and a repeated `SetCluster`.

use kv_types::limits::MAX_DEDUP_WINDOW;
use kv_types::{Batch, Command, Op, Origin, PutRequest, RangeRequest, Rejection, Response, Sequenced, Txn};

use crate::rig::{TestStore, first_result};

fn put(key: &'static str) -> Command {
    Command::Put(PutRequest { key: key.into(), ..PutRequest::default() })
}

/// Returns how many puts were applied to `key`.
fn version(store: &TestStore, key: &'static str) -> i64 {
    store.core.range(&RangeRequest::get(key)).unwrap().kvs.first().map_or(0, |kv| kv.version)
}

#[test]
fn a_duplicate_changes_nothing_and_has_no_outcome_but_advances_the_log() {
    let mut store = TestStore::new();
    let batch = store.batch(vec![put("a"), put("b")]);
    assert_eq!(store.apply(batch.clone()).outcomes.len(), 2);
    let (hash, index) = (store.core.state_hash(), store.core.applied().unwrap().index);
    let duplicate = store.apply(batch);
    assert!(duplicate.outcomes.is_empty() && duplicate.written.is_empty());
    assert_eq!(store.core.state_hash(), hash);
    assert_eq!(version(&store, "a"), 1);
    assert_eq!(store.core.applied().unwrap().index, index + 1);
}

#[test]
fn a_batch_may_mix_duplicates_and_new_commands() {
    let mut store = TestStore::new();
    let mut batch = store.batch(vec![put("a")]);
    store.apply(batch.clone());
    batch.commands.push(Sequenced { seq: 50, command: put("a") }); // Any unused sequence number.
    let outcomes = store.apply(batch).outcomes;
    assert_eq!(outcomes.iter().map(|(seq, _)| *seq).collect::<Vec<_>>(), [50]);
    assert_eq!(version(&store, "a"), 2);
}

#[test]
fn a_rejected_command_counts_as_applied() {
    let mut store = TestStore::new();
    let revoke = Command::LeaseRevoke { id: 5 };
    let batch = store.batch(vec![revoke]);
    assert_eq!(first_result(&store.apply(batch.clone())), Err(Rejection::LeaseNotFound));
    store.run(Command::LeaseGrant { id: 5, ttl: 9 }).unwrap();
    assert!(
        store.apply(batch).outcomes.is_empty(),
        "the duplicate is skipped, although it would succeed now"
    );
    assert_eq!(store.core.leases(), [5]);
}

#[test]
fn below_the_low_water_mark_nothing_is_executed() {
    let mut store = TestStore::new();
    let lost = store.batch(vec![put("lost")]);
    store.low_water = store.next_seq; // The origin gives up on `lost`. Its next batch carries the new mark.
    store.run(put("a")).unwrap();
    assert_eq!(first_result(&store.apply(lost)), Err(Rejection::BelowLowWater));
    assert_eq!(version(&store, "lost"), 0);
}

#[test]
fn an_unregistered_origin_is_rejected() {
    let mut store = TestStore::new();
    let origin = Origin { member: 2, boot: 7 };
    let commands = vec![Sequenced { seq: 1, command: put("a") }];
    let applied = store.apply(Batch { origin, low_water: 1, stamp: None, commands });
    assert_eq!(first_result(&applied), Err(Rejection::OriginRetired));
}

#[test]
fn a_new_boot_permanently_retires_the_previous_one() {
    let mut store = TestStore::new();
    let old_boot_batch = store.batch(vec![Command::RegisterOrigin, put("late")]);
    store.origin.boot = 200; // The member restarts.
    store.run(Command::RegisterOrigin).unwrap();
    let hash = store.core.state_hash();
    // A late registration of the old boot does not reactivate that boot.
    let outcomes = store.apply(old_boot_batch).outcomes;
    assert!(outcomes.iter().all(|(_, outcome)| outcome.result == Err(Rejection::OriginRetired)));
    assert_eq!(store.core.state_hash(), hash);
    assert_eq!(version(&store, "late"), 0);
    assert_eq!(store.run(Command::RegisterOrigin), Ok(Response::Done), "the current boot can register again");
    // Other members are unaffected.
    let other =
        Batch { origin: Origin { member: 2, boot: 100 }, low_water: 1, stamp: None, commands: vec![] };
    let register = vec![Sequenced { seq: 1, command: Command::RegisterOrigin }];
    assert_eq!(first_result(&store.apply(Batch { commands: register, ..other })), Ok(Response::Done));
    assert!(store.run(put("a")).is_ok());
}

#[test]
fn commands_older_than_the_dedup_window_are_rejected() {
    let mut store = TestStore::new();
    let skipped = store.batch(vec![put("skipped")]);
    let first = store.batch(vec![put("first")]);
    store.apply(first.clone());
    // More no-op commands than the state remembers force the low-water mark past both puts.
    for _ in 0..MAX_DEDUP_WINDOW / 1024 + 1 {
        let batch = store.batch(vec![Command::LeaseTick; 1024]);
        assert_eq!(store.apply(batch).outcomes.len(), 1024);
    }
    assert_eq!(store.core.state_hash(), store.core.recompute_hash());
    for old in [skipped, first] {
        assert_eq!(first_result(&store.apply(old)), Err(Rejection::BelowLowWater));
    }
    assert_eq!(version(&store, "skipped"), 0);
    assert_eq!(version(&store, "first"), 1);
}

#[test]
fn already_applied_entries_are_skipped() {
    let mut store = TestStore::new();
    store.run(put("a")).unwrap();
    let hash = store.core.state_hash();
    let log = store.log.clone();
    for (position, batch) in &log {
        let applied = store.core.apply(*position, batch.clone().unwrap());
        assert!(applied.outcomes.is_empty() && applied.written.is_empty());
    }
    assert_eq!(store.core.state_hash(), hash);
}

#[test]
#[should_panic(expected = "are missing")]
fn a_gap_in_the_log_panics() {
    let mut store = TestStore::new();
    let mut position = store.next_position();
    position.index += 1;
    store.core.skip(position); // Applies an entry without commands.
}

#[test]
fn the_cluster_is_set_once_and_its_feature_level_only_rises() {
    let mut store = TestStore::new();
    let (own_cluster, other_cluster) = (1, 2);
    let set_level =
        |cluster_id, feature_level| Command::SetCluster { cluster_id, name: "c".into(), feature_level };
    store.run(set_level(own_cluster, 3)).unwrap();
    store.run(set_level(own_cluster, 2)).unwrap();
    assert_eq!(store.core.cluster().unwrap().feature_level, 3);
    assert_eq!(store.run(set_level(other_cluster, 9)), Err(Rejection::OtherCluster));
    store.run(set_level(own_cluster, 4)).unwrap();
    assert_eq!(store.core.cluster().unwrap().feature_level, 4);
    assert_eq!(store.core.revision(), 1, "these commands create no revision");
}

#[test]
fn a_transaction_proposed_twice_runs_once() {
    let mut store = TestStore::new();
    let txn = Command::Txn(Txn { success: vec![Op::put("a", "1"), Op::put("b", "1")], ..Txn::default() });
    let batch = store.batch(vec![txn]);
    store.apply(batch.clone());
    store.apply(batch);
    assert_eq!(version(&store, "a"), 1);
    assert_eq!(store.core.revision(), 2);
}
