//! Tests that the state machine executes a command at most once, even if it is proposed twice or arrives late.
//! Each start of a member (a *boot*) registers as a new *origin*, which numbers its commands. Commands are rejected if
//! their member has booted again since, or if their number is below the *low-water mark* that their origin has set.
//! `Rig` drives the state machine without Raft: `batch` only numbers commands, `apply` applies a batch, and `run` does both.

use meta_types::limits::MAX_DEDUP_WINDOW;
use meta_types::{Batch, Command, Op, Origin, PutRequest, RangeRequest, Rejection, Response, Sequenced, Txn};

use crate::rig::Rig;

fn put(key: &'static str) -> Command {
    Command::Put(PutRequest { key: key.into(), ..PutRequest::default() })
}

fn version(rig: &Rig, key: &'static str) -> i64 {
    rig.core.range(&RangeRequest::get(key)).unwrap().kvs.first().map_or(0, |kv| kv.version)
}

#[test]
fn a_duplicate_changes_nothing_and_has_no_outcome_but_advances_the_log() {
    let mut rig = Rig::new();
    let batch = rig.batch(vec![put("a"), put("b")], None);
    assert_eq!(rig.apply(batch.clone()).outcomes.len(), 2);
    let (hash, index) = (rig.core.state_hash(), rig.core.applied().unwrap().index);
    let duplicate = rig.apply(batch);
    assert_eq!((duplicate.outcomes.len(), duplicate.written.len()), (0, 0));
    assert_eq!((rig.core.state_hash(), version(&rig, "a")), (hash, 1));
    assert_eq!(rig.core.applied().unwrap().index, index + 1);
}

#[test]
fn a_batch_may_mix_duplicates_and_new_commands() {
    let mut rig = Rig::new();
    let mut batch = rig.batch(vec![put("a")], None);
    rig.apply(batch.clone());
    batch.commands.push(Sequenced { seq: 50, command: put("a") });
    let outcomes = rig.apply(batch).outcomes;
    assert_eq!(outcomes.iter().map(|(seq, _)| *seq).collect::<Vec<_>>(), [50]);
    assert_eq!(version(&rig, "a"), 2);
}

#[test]
fn a_rejected_command_counts_as_applied() {
    let mut rig = Rig::new();
    let revoke = Command::LeaseRevoke { id: 5 };
    let batch = rig.batch(vec![revoke], None);
    assert_eq!(rig.apply(batch.clone()).outcomes[0].1.result, Err(Rejection::LeaseNotFound));
    rig.run(Command::LeaseGrant { id: 5, ttl: 9 }).unwrap();
    assert!(rig.apply(batch).outcomes.is_empty(), "the duplicate is skipped, although it would succeed now");
    assert_eq!(rig.core.leases(), [5]);
}

#[test]
fn below_the_low_water_mark_nothing_is_executed() {
    let mut rig = Rig::new();
    let lost = rig.batch(vec![put("lost")], None);
    rig.low_water = rig.next_seq; // The origin gives up on `lost`. Its next batch carries the new mark.
    rig.run(put("a")).unwrap();
    let outcome = &rig.apply(lost).outcomes[0];
    assert_eq!(outcome.1.result, Err(Rejection::BelowLowWater));
    assert_eq!(version(&rig, "lost"), 0);
}

#[test]
fn an_unregistered_origin_is_rejected() {
    let mut rig = Rig::new();
    let origin = Origin { member: 2, boot: 7 };
    let commands = vec![Sequenced { seq: 1, command: put("a") }];
    let outcomes = rig.apply(Batch { origin, low_water: 1, stamp: None, commands }).outcomes;
    assert_eq!(outcomes[0].1.result, Err(Rejection::OriginRetired));
}

#[test]
fn a_new_boot_permanently_retires_the_previous_one() {
    let mut rig = Rig::new();
    let old_boot_batch = rig.batch(vec![Command::RegisterOrigin, put("late")], None);
    rig.origin.boot = 200; // The member restarts.
    rig.run(Command::RegisterOrigin).unwrap();
    let hash = rig.core.state_hash();
    // A late registration of the old boot does not reactivate that boot.
    let outcomes = rig.apply(old_boot_batch).outcomes;
    assert!(outcomes.iter().all(|(_, outcome)| outcome.result == Err(Rejection::OriginRetired)));
    assert_eq!((rig.core.state_hash(), version(&rig, "late")), (hash, 0));
    assert_eq!(rig.run(Command::RegisterOrigin), Ok(Response::Done), "the current boot can register again");
    // Other members are unaffected.
    let other =
        Batch { origin: Origin { member: 2, boot: 100 }, low_water: 1, stamp: None, commands: vec![] };
    let register = vec![Sequenced { seq: 1, command: Command::RegisterOrigin }];
    assert_eq!(rig.apply(Batch { commands: register, ..other }).outcomes[0].1.result, Ok(Response::Done));
    assert!(rig.run(put("a")).is_ok());
}

#[test]
fn commands_older_than_the_dedup_window_are_rejected() {
    let mut rig = Rig::new();
    let skipped = rig.batch(vec![put("skipped")], None);
    let first = rig.batch(vec![put("first")], None);
    rig.apply(first.clone());
    // More no-op commands than the state remembers force the low-water mark past both puts.
    for _ in 0..MAX_DEDUP_WINDOW / 1024 + 1 {
        let batch = rig.batch(vec![Command::LeaseTick; 1024], None);
        assert_eq!(rig.apply(batch).outcomes.len(), 1024);
    }
    assert_eq!(rig.core.state_hash(), rig.core.recompute_hash());
    for old in [skipped, first] {
        assert_eq!(rig.apply(old).outcomes[0].1.result, Err(Rejection::BelowLowWater));
    }
    assert_eq!((version(&rig, "skipped"), version(&rig, "first")), (0, 1));
}

#[test]
fn already_applied_entries_are_skipped() {
    let mut rig = Rig::new();
    rig.run(put("a")).unwrap();
    let hash = rig.core.state_hash();
    let log = rig.log.clone();
    for (position, batch) in &log {
        let applied = rig.core.apply(*position, batch.clone().unwrap());
        assert!(applied.outcomes.is_empty() && applied.written.is_empty());
    }
    assert_eq!(rig.core.state_hash(), hash);
}

#[test]
#[should_panic(expected = "are missing")]
fn a_gap_in_the_log_panics() {
    let mut rig = Rig::new();
    let mut position = rig.next_position();
    position.index += 1;
    rig.core.skip(position); // Applies an entry without commands.
}

#[test]
fn the_cluster_is_set_once_and_its_feature_level_only_rises() {
    let mut rig = Rig::new();
    let set = |cluster_id, feature_level| Command::SetCluster { cluster_id, name: "c".into(), feature_level };
    rig.run(set(1, 3)).unwrap();
    rig.run(set(1, 2)).unwrap();
    assert_eq!(rig.core.cluster().unwrap().feature_level, 3);
    assert_eq!(rig.run(set(2, 9)), Err(Rejection::OtherCluster));
    rig.run(set(1, 4)).unwrap();
    assert_eq!(rig.core.cluster().unwrap().feature_level, 4);
    assert_eq!(rig.core.revision(), 1);
}

#[test]
fn a_transaction_proposed_twice_runs_once() {
    let mut rig = Rig::new();
    let txn = Command::Txn(Txn { success: vec![Op::put("a", "1"), Op::put("b", "1")], ..Txn::default() });
    let batch = rig.batch(vec![txn], None);
    rig.apply(batch.clone());
    rig.apply(batch);
    assert_eq!((version(&rig, "a"), rig.core.revision()), (1, 2));
}
