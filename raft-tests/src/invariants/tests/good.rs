//! Tests that the invariants accept legal scenarios: lost elections, conflicts, crashes, purges and checkpoints.
//! `Rig::with_entries(n)` creates three fake replicas that have applied `n` entries; replica 1 leads term 1. Methods
//! take a replica id first: `append(id, entry(index, term))`, `start(id, checkpoint_index, recovered_log)`,
//! `elect(id, term, voters)`, `purge(id, up_to_index, term)`.

use super::rig::{HASH_PER_ENTRY, Rig, entry};

#[test]
fn a_legal_scenario_has_no_violations() {
    let mut rig = Rig::with_entries(3);

    // The leader appends two entries, and is partitioned before it replicates them.
    rig.append(1, entry(4, 1)).append(1, entry(5, 1)).durable(1, 4);
    assert_eq!(rig.step(), []);

    // The others elect replica 2, which commits its own entry at index 4. Replica 1 still believes that it leads.
    rig.elect(2, 2, &[2, 3]);
    rig.append(2, entry(4, 2)).append(3, entry(4, 2)).durable(2, 4).durable(3, 4);
    assert_eq!(rig.step(), []);
    rig.commit(2, 4).apply(2, 4);
    assert_eq!(rig.step(), []);

    // Replica 1 loses power, and with it the unsynced entry 5. Replica 3 has not heard that entry 4 is committed.
    rig.stop(1);
    assert_eq!(rig.step(), []);
    rig.start(1, 0, vec![entry(1, 1), entry(2, 1), entry(3, 1), entry(4, 1)]);
    assert_eq!(rig.step(), []);

    // Replica 1 follows replica 2, replaces its conflicting entry 4, and applies all entries again.
    rig.elect(2, 2, &[1, 2]);
    rig.truncate(1, 4).append(1, entry(4, 2)).durable(1, 4).commit(1, 4);
    for index in 1..=4 {
        rig.apply(1, index);
    }
    rig.commit(3, 4).apply(3, 4);
    assert_eq!(rig.step(), []);

    // Replica 3 loses an election in term 3, and replica 2 is elected again in term 4.
    rig.replica(3).term = 3;
    rig.replica(3).vote = Some(3);
    rig.elect(2, 4, &[1, 2, 3]);
    assert_eq!(rig.step(), []);

    // Replica 2 writes a checkpoint and purges its log while replica 1 is down. Replica 1 then installs the checkpoint.
    rig.stop(1);
    for index in 5..=6 {
        for id in 2..=3 {
            rig.append(id, entry(index, 4)).durable(id, index).commit(id, index).apply(id, index);
        }
    }
    rig.replica(2).checkpoint = 6;
    rig.purge(2, 5, 4);
    assert_eq!(rig.step(), []);
    rig.start(1, 0, (1..=4).map(|index| entry(index, if index < 4 { 1 } else { 2 })).collect());
    rig.elect(2, 4, &[1, 2]);
    assert_eq!(rig.step(), []);
    rig.replica(1).checkpoint = 6;
    rig.purge(1, 6, 4).commit(1, 6);
    let replica = rig.replica(1);
    (replica.applied, replica.revision, replica.state_hash) = (6, 1 + 6, 6 * HASH_PER_ENTRY);
    assert_eq!(rig.step(), []);

    // Replica 3 restarts from a checkpoint at index 3, so its applied index legally decreases.
    let terms = [1, 1, 1, 2, 4, 4];
    rig.stop(3).start(3, 3, (1..=6).map(|index| entry(index, terms[index as usize - 1])).collect());
    assert_eq!(rig.step(), []);

    // Entry 4 was committed in the sixth step, counting the three of `with_entries`. Steps are at 0, 10, 20 ms and so on.
    assert_eq!(rig.invariants.committed_at(4).map(|at| at.as_millis()), Some(50));
    assert_eq!(rig.invariants.committed_at(7), None);
}

#[test]
fn idle_steps_have_no_violations() {
    let mut rig = Rig::with_entries(2);
    for _ in 0..100 {
        assert_eq!(rig.step(), []);
    }
}

#[test]
fn an_entry_stays_committed_when_a_voter_that_has_it_leaves() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(3, entry(2, 1)).durable(1, 2).durable(3, 2).commit(1, 2);
    rig.replica(1).voters = vec![[1, 2].into()]; // Replica 3 leaves, so only one voter has entry 2.
    assert_eq!(rig.step(), []);
}
