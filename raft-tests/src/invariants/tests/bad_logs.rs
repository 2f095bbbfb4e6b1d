//! Scenarios that violate the invariants of elections and logs.

use super::rig::{HASH_PER_ENTRY, Rig, entry};

#[test]
fn two_leaders_in_one_term() {
    let mut rig = Rig::with_entries(1);
    rig.replica(3).term = 1;
    rig.replica(3).is_leader = true;
    rig.assert_violates(&["election-safety"]);
}

#[test]
fn two_votes_in_one_term() {
    let mut rig = Rig::with_entries(1);
    rig.replica(2).vote = Some(3);
    rig.assert_violates(&["election-safety"]);
}

#[test]
fn a_vote_forgotten_at_a_restart() {
    let mut rig = Rig::with_entries(1);
    rig.stop(2).start(2, 0, vec![entry(1, 1)]);
    rig.replica(2).vote = None;
    rig.assert_violates(&["election-safety"]);
}

#[test]
fn a_leader_whose_vote_is_not_durable() {
    let mut rig = Rig::with_entries(1);
    rig.elect(2, 2, &[2, 3]);
    rig.replica(2).durable_term = 1;
    rig.assert_violates(&["election-safety"]);
}

#[test]
fn two_entries_of_one_index_and_term() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).step();
    let mut other = entry(2, 1);
    other.crc += 1;
    rig.append(2, other);
    rig.assert_violates(&["log-matching"]);
}

#[test]
fn equal_entries_with_different_predecessors() {
    let mut rig = Rig::with_entries(1);
    rig.elect(2, 2, &[2, 3]).append(2, entry(2, 2)).append(2, entry(3, 2));
    assert_eq!(rig.step(), []);
    rig.append(3, entry(2, 1)).append(3, entry(3, 2));
    rig.assert_violates(&["log-matching"]);
}

#[test]
fn a_leader_that_drops_its_own_entries() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1));
    assert_eq!(rig.step(), []);
    rig.truncate(1, 2);
    rig.assert_violates(&["leader-append-only"]);
}

#[test]
fn a_leader_without_a_committed_entry() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2).apply(1, 2);
    assert_eq!(rig.step(), []);
    rig.elect(3, 2, &[2, 3]);
    rig.assert_violates(&["leader-completeness"]);
}

#[test]
fn committed_on_a_minority() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).durable(1, 2).commit(1, 2);
    rig.assert_violates(&["committed-quorum"]);
}

#[test]
fn committed_before_a_majority_synced() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).commit(1, 2);
    rig.assert_violates(&["committed-quorum"]);
}

#[test]
fn the_durable_log_of_a_replica_that_is_down_counts() {
    let mut rig = Rig::with_entries(1);
    rig.append(2, entry(2, 1)).durable(2, 2).stop(2);
    rig.append(1, entry(2, 1)).durable(1, 2).commit(1, 2);
    assert_eq!(rig.step(), []);
    // Its unsynced entries do not count.
    let mut rig = Rig::with_entries(1);
    rig.append(2, entry(2, 1)).stop(2);
    rig.append(1, entry(2, 1)).durable(1, 2).commit(1, 2);
    rig.assert_violates(&["committed-quorum"]);
}

#[test]
fn joint_consensus_needs_both_majorities() {
    let mut rig = Rig::with_entries(1);
    for id in 1..=3 {
        rig.replica(id).voters = vec![[1, 2, 3].into(), [3].into()];
    }
    assert_eq!(rig.step(), []);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2);
    rig.assert_violates(&["committed-quorum"]);
}

/// The leader commits under a new configuration, while a follower still has the old one.
#[test]
fn a_commit_under_a_configuration_that_only_the_leader_has() {
    let mut rig = Rig::with_entries(1);
    for id in 1..=3 {
        rig.replica(id).voters = vec![[1, 3].into()];
    }
    assert_eq!(rig.step(), []);
    rig.replica(1).voters = vec![[1, 2, 3].into()];
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2).commit(2, 2);
    assert_eq!(rig.step(), []);
}

#[test]
fn a_majority_that_lost_a_committed_entry() {
    let mut rig = Rig::with_entries(2);
    rig.stop(2).stop(3);
    rig.start(2, 0, vec![entry(1, 1)]).start(3, 0, vec![entry(1, 1)]);
    rig.assert_violates(&["committed-quorum", "durable-log"]);
}

#[test]
fn another_entry_committed_at_an_index() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2).apply(1, 2);
    assert_eq!(rig.step(), []);
    rig.append(3, entry(2, 2)).commit(3, 2);
    rig.assert_violates(&["committed-immutable"]);
}

#[test]
fn a_committed_entry_truncated() {
    let mut rig = Rig::with_entries(2);
    rig.truncate(3, 2).commit(3, 1);
    let replica = rig.replica(3);
    (replica.applied, replica.revision, replica.state_hash) = (1, 2, HASH_PER_ENTRY);
    rig.assert_violates(&["committed-immutable", "monotonic"]);
}

#[test]
fn a_restart_without_a_durable_entry() {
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
fn a_hole_in_a_log() {
    let mut rig = Rig::with_entries(1);
    rig.append(2, entry(3, 1));
    rig.assert_violates(&["durable-log"]);
}

#[test]
fn a_last_index_beyond_the_log() {
    let mut rig = Rig::with_entries(1);
    rig.replica(2).last_log = 2;
    rig.assert_violates(&["durable-log"]);
}
