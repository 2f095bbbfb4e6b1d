//! Runs the cluster simulation in `sim` with random interleavings of all planners, and checks the invariants.
//!
//! A failure prints its seed. `SEED=N` runs only that seed, and `ROUNDS=N` runs N seeds.

use std::collections::BTreeMap;

use crate::sim::Sim;

const STEPS: usize = 150;
/// With at least this many seeds, every planner must have committed. Even the rarest then commits several times on
/// average.
const SEEDS_FOR_COVERAGE: u64 = 40;

#[test]
fn campaign_random_interleavings_keep_every_invariant_and_settle() {
    let seeds = match testkit::seed() {
        Some(seed) => seed..seed + 1,
        None => 0..testkit::rounds(testkit::campaign_size(1, SEEDS_FOR_COVERAGE)),
    };
    let checks_coverage = seeds.end - seeds.start >= SEEDS_FOR_COVERAGE;
    let mut commits: BTreeMap<&'static str, u32> = BTreeMap::new();
    for seed in seeds {
        let mut sim = Sim::new(seed);
        let run = std::panic::AssertUnwindSafe(|| {
            for _ in 0..STEPS {
                sim.step();
            }
            sim.settle();
        });
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("repeat with: SEED={seed} cargo test -p records --test suite interleav");
            std::panic::resume_unwind(panic);
        }
        for (planner, count) in sim.commits {
            *commits.entry(planner).or_default() += count;
        }
    }
    println!("{commits:?}");
    // The simulation proves nothing about a planner that it never reaches.
    for planner in [
        "admit",
        "adopt",
        "advance",
        "delete",
        "cancel",
        "drive",
        "claim",
        "begin_use",
        "start_attempt",
        "start_with_uses",
        "created",
        "cancelling",
        "ended",
        "release",
        "release_unstarted",
        "main_failed",
        "resume",
        "release_kept",
        "cancel_by_force",
        "drain",
        "cancel_drain",
        "say_stopping",
        "reserve",
        "announce",
        "present",
        "failed",
        "ready",
        "abort",
        "coordinator_lost",
        "remove",
        "force_remove",
        "draining",
        "dropped",
        "dead_copy",
        "finish",
        "sweep_private",
    ] {
        assert!(!checks_coverage || commits.contains_key(planner), "never committed: {planner}; {commits:?}");
    }
}
