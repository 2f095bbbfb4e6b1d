//! Tests the simulator's workload (its random clients) against a single state machine, without Raft. The checkers must
//! accept the clients' histories, a seed must be deterministic, and every kind of operation must occur.

use std::collections::BTreeMap;

use raft_tests::workload::testing::{SeedResult, check, run};

/// The workload counts its events under these names (search `src/workload` for one). Each must occur in some seed.
const EXPECTED_COUNTERS: &[&str] = &[
    "put",
    "delete",
    "read",
    "read serializable",
    "read at a revision",
    "compare-and-set",
    "compare-and-set again",
    "compare-and-set won",
    "compare-and-set lost", // The comparison failed.
    "txn",
    "txn that reads",
    "compact",
    "watch from now",
    "watch from before",
    "watch from later",
    "watch resumed",
    "watch compacted",
    "watch batch",
    "watch asked how far", // A progress request.
    "watch told how far",
    "lease grant",
    "lease keep-alive",
    "lease found gone",
    "lease revoke",
    "lease time-to-live",
    "lease ran out",
    "put on a lease",
    // The remaining events are those of the job scheduler's simulated processes: dispatchers and nodes.
    "process registered",
    "process waits for its predecessor",
    "process killed",
    "lease released by the supervisor",
    "process cut off",
    "process died in the middle",
    "process frozen",
    "thawed process was refused",
    "run POST",
    "run POST unanswered",
    "run POST of another request",
    "run POST after DELETE",
    "run GET",
    "run DELETE",
    "run seen completed",
    "run admitted",
    "run admitted before",
    "indexes trusted", // The secondary keys of jobs were marked as complete.
    "run adopted",
    "run advanced",
    "run deleted",
    "job driven",
    "job claimed",
    "job created",
    "job ended",
    "job released",
    "job released unstarted",
    "main failed",
    "main kept without a lease", // A job's main() kept running while its node was cut off from the store.
    "kept job resumed",
    "kept job given back",
    "kept job was over",
    "job cancelled by force",
    "node drained",
    "drain ended",
    "job cancel asked",
    "job cancelling",
    "attempt started",
    "attempt started with its uses",
    "use begun", // A job began to use a package.
    "package create asked",
    "package reserved",
    "package announced",
    "package ready",
    "package aborted",
    "package removed",
    "package removed by force",
    "package gone",
    "package seen",
    "create taken over",
    "create without coordinator undone",
    "copy fetching",
    "copy present",
    "copy failed",
    "copy draining",
    "copy dropped",
    "dead copy removed",
    "plan met a conflict", // A transaction's precondition failed.
];

const FAULT_PHASE_SECONDS: u64 = 15;

/// This many seeds are checked even if fewer already cover everything.
const MIN_SEEDS: u64 = 6;

/// Coverage must be complete after this many seeds. Some operations are too rare to occur within `MIN_SEEDS`.
const MAX_SEEDS: u64 = 20;

fn assert_no_violations(seed: u64, recorded: &SeedResult) {
    let violations = check(recorded);
    assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
    assert!(recorded.unsettled.is_empty(), "seed {seed}: still in progress: {:#?}", recorded.unsettled);
}

#[test]
fn campaign_histories_are_accepted_and_every_kind_of_operation_occurs() {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    // Only seed 1 runs, unless `SEED=N` or `METASTORE_CAMPAIGNS=full` is set. A single seed skips the coverage check.
    let only_seed = testkit::seed().or(testkit::campaign_size(Some(1), None));
    let mut missing: Vec<_> = EXPECTED_COUNTERS.to_vec();
    for seed in only_seed.map_or(1..MAX_SEEDS + 1, |seed| seed..seed + 1) {
        if seed > MIN_SEEDS && missing.is_empty() {
            break;
        }
        let start = std::time::Instant::now();
        let recorded = run(seed, FAULT_PHASE_SECONDS);
        println!("seed {seed}: {} calls in {:?}", recorded.history.operations.len(), start.elapsed());
        assert_no_violations(seed, &recorded);
        println!("seed {seed}: checked after {:?}", start.elapsed());
        for (counter, count) in &recorded.counts {
            *counts.entry(counter).or_default() += count;
        }
        missing.retain(|counter| !counts.contains_key(counter));
    }
    assert!(only_seed.is_some() || missing.is_empty(), "never happened: {missing:?} of {counts:#?}");
}

#[test]
fn the_same_seed_gives_the_same_history_and_another_seed_a_different_one() {
    let (seed, fault_seconds) = (7, 8);
    let (first, second) = (run(seed, fault_seconds), run(seed, fault_seconds));
    for (i, (left, right)) in first.history.operations.iter().zip(&second.history.operations).enumerate() {
        assert_eq!(left, right, "call {i}");
    }
    assert_eq!(first.history.operations.len(), second.history.operations.len());
    assert_eq!((&first.history.runs, &first.history.jobs), (&second.history.runs, &second.history.jobs));
    assert_eq!(first.history.packages, second.history.packages);
    for (i, (left, right)) in first.history.watches.iter().zip(&second.history.watches).enumerate() {
        assert!(format!("{left:?}") == format!("{right:?}"), "watch {i}");
    }
    assert_eq!(first.history.watches.len(), second.history.watches.len());
    assert_eq!(first.counts, second.counts);
    let other = run(seed + 1, fault_seconds);
    assert!(first.history.operations != other.history.operations, "two seeds gave the same history");
}
