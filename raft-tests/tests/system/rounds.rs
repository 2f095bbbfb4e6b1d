//! Runs a randomized fault test (a *campaign*) on a real cluster. In each *round*, clients submit runs while one random
//! process is killed or paused. `Rounds::run` asserts that each run creates exactly one job, which finishes. For more
//! rounds, run `ROUNDS=200 cargo test --test system rounds:: -- --nocapture`. `SEED=N` repeats the random choices.

use raft_tests::process_faults::Victim;
use raft_tests::rounds::{Counts, Rounds};

#[tokio::test(flavor = "multi_thread")]
async fn campaign_every_run_has_one_job_that_ends_whatever_dies() {
    let rounds = testkit::rounds(testkit::campaign_size(2, 20)); // 20 with `METASTORE_CAMPAIGNS=full`.
    let seed = testkit::seed().unwrap_or_else(rand::random);
    println!("SEED={seed}");
    assert_faults_had_effect(&Rounds::start(seed).await.run(rounds).await);
}

fn assert_faults_had_effect(counts: &Counts) {
    println!("{counts:?}");
    // A campaign of 100 rounds or more must have interrupted a submission, and released the lease of a killed server.
    assert!(counts.rounds < 100 || counts.failed_requests > 0);
    assert!(counts.rounds < 100 || counts.released_leases > 0, "no supervisor released a lease");
    assert!(counts.runs >= counts.rounds as usize);
    let never_hit = counts.never_hit(); // Given enough rounds, a fault must hit every kind of process.
    assert!(
        never_hit.is_empty() || (counts.rounds as usize) < Victim::ALL.len(),
        "no fault hit {never_hit:?}"
    );
}
