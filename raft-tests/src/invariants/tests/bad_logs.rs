//! Tests the invariants of elections and logs: each test scripts a scenario, and asserts which invariants report it.
//! `Rig::with_entries(n)` creates three fake replicas that have applied `n` entries; replica 1 leads term 1. Methods
//! take a replica id first: `append(id, entry(index, term))`, `start(id, checkpoint_index, recovered_log)`,
//! `elect(id, term, voters)`, `truncate(id, from_index)`. `step()` runs the invariants, and returns their violations.

use super::rig::{HASH_PER_ENTRY, Rig, entry};

#[test]
fn two_leaders_in_one_term_are_reported() {
    let mut rig = Rig::with_entries(1);
    rig.replica(3).term = 1;
    rig.replica(3).is_leader = true;
    rig.assert_violates(&["election-safety"]);
}

#[test]
fn two_votes_in_one_term_are_reported() {
    let mut rig = Rig::with_entries(1);
    rig.replica(2).vote = Some(3); // Replica 2 has already voted for replica 1 in this term.
    rig.assert_violates(&["election-safety"]);
}

#[test]
fn a_vote_forgotten_at_a_restart_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.stop(2).start(2, 0, vec![entry(1, 1)]);
    rig.replica(2).vote = None;
    rig.assert_violates(&["election-safety"]);
}

#[test]
fn a_leader_whose_vote_is_not_durable_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.elect(2, 2, &[2, 3]);
    rig.replica(2).durable_term = 1;
    rig.assert_violates(&["election-safety"]);
}

#[test]
fn different_payloads_at_the_same_index_and_term_are_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).step();
    let mut other = entry(2, 1);
    other.crc += 1;
    rig.append(2, other);
    rig.assert_violates(&["log-matching"]);
}

#[test]
fn equal_entries_with_different_predecessors_are_reported() {
    let mut rig = Rig::with_entries(1);
    rig.elect(2, 2, &[2, 3]).append(2, entry(2, 2)).append(2, entry(3, 2));
    assert_eq!(rig.step(), []);
    rig.append(3, entry(2, 1)).append(3, entry(3, 2));
    rig.assert_violates(&["log-matching"]);
}

#[test]
fn a_leader_that_truncates_its_own_log_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1));
    assert_eq!(rig.step(), []);
    rig.truncate(1, 2);
    rig.assert_violates(&["leader-append-only"]);
}

#[test]
fn a_leader_that_lacks_a_committed_entry_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2).apply(1, 2);
    assert_eq!(rig.step(), []);
    rig.elect(3, 2, &[2, 3]);
    rig.assert_violates(&["leader-completeness"]);
}

#[test]
fn a_commit_on_a_minority_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).durable(1, 2).commit(1, 2);
    rig.assert_violates(&["committed-quorum"]);
}

#[test]
fn a_commit_before_a_majority_has_synced_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).commit(1, 2);
    rig.assert_violates(&["committed-quorum"]);
}

#[test]
fn only_the_synced_entries_of_a_stopped_replica_count_towards_the_quorum() {
    let mut rig = Rig::with_entries(1);
    rig.append(2, entry(2, 1)).durable(2, 2).stop(2);
    rig.append(1, entry(2, 1)).durable(1, 2).commit(1, 2);
    assert_eq!(rig.step(), []);
    // This time, replica 2 stops before it syncs the entry.
    let mut rig = Rig::with_entries(1);
    rig.append(2, entry(2, 1)).stop(2);
    rig.append(1, entry(2, 1)).durable(1, 2).commit(1, 2);
    rig.assert_violates(&["committed-quorum"]);
}

#[test]
fn joint_consensus_needs_both_majorities() {
    let mut rig = Rig::with_entries(1);
    for id in 1..=3 {
        rig.replica(id).voters = vec![[1, 2, 3].into(), [3].into()]; // Joint: old and new voters.
    }
    assert_eq!(rig.step(), []);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2);
    rig.assert_violates(&["committed-quorum"]);
}

#[test]
fn a_commit_under_a_configuration_that_only_the_leader_has_is_legal() {
    let mut rig = Rig::with_entries(1);
    for id in 1..=3 {
        rig.replica(id).voters = vec![[1, 3].into()];
    }
    assert_eq!(rig.step(), []);
    rig.replica(1).voters = vec![[1, 2, 3].into()]; // Replicas 1 and 2 are a quorum only of these voters.
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2).commit(2, 2);
    assert_eq!(rig.step(), []);
}

#[test]
fn a_majority_that_lost_a_committed_entry_is_reported() {
    let mut rig = Rig::with_entries(2);
    rig.stop(2).stop(3);
    rig.start(2, 0, vec![entry(1, 1)]).start(3, 0, vec![entry(1, 1)]);
    rig.assert_violates(&["committed-quorum", "durable-log"]);
}

#[test]
fn two_different_commits_at_one_index_are_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2).apply(1, 2);
    assert_eq!(rig.step(), []);
    rig.append(3, entry(2, 2)).commit(3, 2);
    rig.assert_violates(&["committed-immutable"]);
}

#[test]
fn truncating_a_committed_entry_is_reported() {
    let mut rig = Rig::with_entries(2);
    rig.truncate(3, 2).commit(3, 1);
    let replica = rig.replica(3);
    (replica.applied, replica.revision, replica.state_hash) = (1, 2, HASH_PER_ENTRY); // As after entry 1.
    rig.assert_violates(&["committed-immutable", "monotonic"]);
}

#[test]
fn a_restart_that_loses_a_durable_entry_is_reported() {
    let mut rig = Rig::with_entries(2);
    rig.stop(3).start(3, 0, vec![entry(1, 1)]);
    rig.assert_violates(&["durable-log"]);
}

#[test]
fn a_restart_may_drop_what_was_not_synced() {
    let mut rig = Rig::with_entries(2);
    rig.append(3, entry(3, 1)).stop(3).start(3, 0, vec![entry(1, 1), entry(2, 1)]);
    assert_eq!(rig.step(), []);
}

#[test]
fn a_gap_in_a_log_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(2, entry(3, 1));
    rig.assert_violates(&["durable-log"]);
}

#[test]
fn a_last_index_beyond_the_end_of_the_log_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.replica(2).last_log = 2;
    rig.assert_violates(&["durable-log"]);
}
