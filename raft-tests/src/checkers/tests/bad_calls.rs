//! Corrupts valid histories, to test that the checkers find wrong responses and lost, duplicated or phantom writes.
//! `assert_findings` names the expected findings. "lost": the log lacks an acknowledged write. "phantom": no client
//! sent a command, or a response's revision does not exist. "denied": a write was reported as failed, but was executed.

use std::time::Duration;

use kv_types::{Command, PutRequest};
use tonic::Code;

use super::scenario::{
    Scenario, compare_and_set, delete, get, header_revision, list, modify_kv, put, put_leased, range_reply,
};
use crate::checkers::{FinalState, Replay, final_state};
use crate::history::{Failure, Input, Outcome, Reply};

/// Returns a valid scenario and the indexes of its operations: put, get, put, get and delete of `a`, then put of `b`.
fn scenario() -> (Scenario, [usize; 6]) {
    let mut scenario = Scenario::new();
    let ops = [put("a", "1"), get("a"), put("a", "2"), get("a"), delete("a"), put("b", "1")];
    let ops = ops.map(|input| scenario.complete(1, input));
    (scenario, ops)
}

/// Replaces a put in the log with a command that writes nothing.
fn lose_put(scenario: &mut Scenario, key: &str, value: &str) {
    let batches = scenario.log.iter_mut().filter_map(|entry| entry.batch.as_mut());
    for command in batches.flat_map(|batch| &mut batch.commands) {
        if matches!(&command.command, Command::Put(put) if put.key == key && put.value == value) {
            command.command = Command::LeaseTick;
        }
    }
}

#[test]
fn finds_a_lost_write() {
    let (mut scenario, _) = scenario();
    lose_put(&mut scenario, "b", "1");
    scenario.assert_findings(&["lost", "phantom"]);
}

#[test]
fn finds_a_lost_write_that_shifts_later_revisions() {
    let (mut scenario, _) = scenario();
    lose_put(&mut scenario, "a", "2");
    scenario.assert_findings(&["lost", "wrong-revision", "wrong-answer", "phantom"]);
}

#[test]
fn finds_a_lost_write_that_a_later_read_misses() {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a", "1"));
    let committed = scenario.complete(1, put("b", "1"));
    let acknowledged = scenario.operation(committed).outcome.clone();
    let lost = scenario.invoke(1, put("a", "2")); // Never executed, but acknowledged with the next revision.
    scenario.advance_ms(1);
    scenario.respond(lost, acknowledged);
    *header_revision(scenario.operation(lost)) += 1;
    scenario.advance_ms(1);
    scenario.complete(2, get("a"));
    scenario.assert_findings(&["lost", "phantom", "stale", "linearizability"]);
}

#[test]
fn finds_a_write_executed_twice() {
    let (mut scenario, _) = scenario();
    let Input::Put(request) = put("b", "1") else { unreachable!() };
    scenario.commit(Command::Put(request));
    scenario.assert_findings(&["duplicated"]);
}

/// A grant with an explicit id is never retried, so a second execution is a duplicate.
#[test]
fn finds_a_lease_with_an_explicit_id_granted_twice() {
    let mut scenario = Scenario::new();
    scenario.complete(1, Input::LeaseGrant { id: 7, ttl: Duration::from_secs(2) });
    scenario.tick_leases(8000);
    scenario.commit(Command::LeaseGrant { id: 7, ttl: 2 });
    scenario.assert_findings(&["duplicated"]);
}

#[test]
fn finds_a_phantom_write() {
    let (mut scenario, _) = scenario();
    scenario.commit(Command::Put(PutRequest { key: "z".into(), ..PutRequest::default() }));
    scenario.assert_findings(&["phantom"]);
}

#[test]
fn finds_a_failed_write_that_was_executed() {
    let overloaded =
        Failure::Rejected { code: Code::ResourceExhausted as i32, message: "too many requests".into() };
    for failure in [Failure::NotSent, overloaded] {
        let (mut scenario, [.., put_b]) = scenario();
        scenario.operation(put_b).outcome = Outcome::Failed(failure);
        scenario.assert_findings(&["denied"]);
    }
}

#[test]
fn a_write_that_the_state_machine_rejected_is_valid() {
    let mut scenario = Scenario::new();
    let index = scenario.complete(1, put_leased("a", "1", 99)); // Lease 99 does not exist.
    assert!(matches!(scenario.operation(index).outcome, Outcome::Failed(Failure::Rejected { .. })));
    scenario.assert_passes();
}

#[test]
fn finds_two_writes_acknowledged_with_one_revision() {
    let (mut scenario, [_, _, second_put, ..]) = scenario();
    *header_revision(scenario.operation(second_put)) = 2; // The revision of the first put.
    scenario.assert_findings(&["wrong-revision", "stale", "linearizability"]);
}

#[test]
fn finds_a_revision_that_does_not_exist() {
    let (mut scenario, [_, _, _, second_get, ..]) = scenario();
    *header_revision(scenario.operation(second_get)) = 99;
    scenario.assert_findings(&["phantom", "stale"]);
}

#[test]
fn finds_a_read_of_a_value_never_written() {
    let (mut scenario, [_, _, _, second_get, ..]) = scenario();
    modify_kv(&mut range_reply(scenario.operation(second_get)).kvs[0], |kv| kv.value = "9".into());
    scenario.assert_findings(&["wrong-answer", "linearizability"]);
}

#[test]
fn finds_a_read_that_misses_a_key() {
    let (mut scenario, [_, _, _, second_get, ..]) = scenario();
    let reply = range_reply(scenario.operation(second_get));
    reply.kvs.clear();
    reply.count = 0;
    scenario.assert_findings(&["wrong-answer", "linearizability"]);
}

#[test]
fn finds_a_non_atomic_range_read() {
    let mut scenario = Scenario::new();
    for value in ["1", "2"] {
        scenario.complete(1, put("k/a", value));
        scenario.complete(1, put("k/b", value));
    }
    // The list overlaps all writes, so each key on its own is linearizable.
    let index = scenario.complete(2, list("k/"));
    scenario.operation(index).invoked_at = scenario.history.operations[0].invoked_at;
    scenario.assert_passes();
    let old = Replay::new(&scenario.log).model.keys.version_at(b"k/a", 2).cloned().expect("written at 2");
    range_reply(scenario.operation(index)).kvs[0] = old; // The old `k/a` beside the new `k/b`.
    scenario.assert_findings(&["wrong-answer"]);
}

#[test]
fn finds_a_wrong_count() {
    let (mut scenario, [_, _, _, second_get, ..]) = scenario();
    range_reply(scenario.operation(second_get)).count = 2;
    scenario.assert_findings(&["wrong-answer"]);
}

#[test]
fn finds_a_delete_that_says_it_deleted_nothing() {
    let (mut scenario, [.., delete, _]) = scenario();
    let Outcome::Ok { reply: Reply::DeleteRange(reply), .. } = &mut scenario.operation(delete).outcome else {
        panic!("the delete succeeded")
    };
    reply.deleted = 0;
    scenario.assert_findings(&["wrong-answer", "linearizability"]);
}

#[test]
fn finds_two_compare_and_sets_that_both_succeed() {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a", "1"));
    let first = scenario.complete(1, compare_and_set("a", 2, "x"));
    let second = scenario.complete(2, compare_and_set("a", 2, "y")); // Its comparison fails.
    let winner = scenario.operation(first).outcome.clone();
    let Outcome::Ok { revision, .. } = scenario.operation(second).outcome else {
        panic!("the swap has a response")
    };
    let Outcome::Ok { reply, .. } = winner else { panic!("the swap has a response") };
    scenario.operation(second).outcome = Outcome::Ok { revision, reply }; // Now it also claims success.
    scenario.assert_findings(&["wrong-answer", "linearizability"]);
}

#[test]
fn finds_a_gap_in_the_log() {
    let (mut scenario, _) = scenario();
    scenario.log.remove(3);
    let (_, findings) = scenario.check();
    assert!(findings.iter().any(|finding| finding.name == "replay"), "{findings:#?}");
}

#[test]
fn finds_replicas_that_differ_at_the_end() {
    let (scenario, _) = scenario();
    let replay = Replay::new(&scenario.log);
    assert_eq!(final_state(&replay, &scenario.final_states()), []);
    let findings_after = |modify: fn(&mut FinalState)| {
        let mut final_states = scenario.final_states();
        modify(&mut final_states[1]);
        final_state(&replay, &final_states).len()
    };
    assert!(findings_after(|state| state.hash ^= 1) > 0);
    assert!(findings_after(|state| state.recomputed_hash ^= 1) > 0);
    assert!(findings_after(|state| state.revision -= 1) > 0);
    assert!(findings_after(|state| state.applied_index += 1) > 0);
    // A lagging replica: its state is correct for its index, but it has not converged.
    let mut final_states = scenario.final_states();
    let (revision, hash) = replay.hashes[2];
    final_states[1] = FinalState { replica: 2, applied_index: 3, revision, hash, recomputed_hash: hash };
    assert!(!final_state(&replay, &final_states).is_empty());
}
