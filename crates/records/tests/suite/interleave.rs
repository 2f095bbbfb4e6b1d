//! Random interleavings. A failing seed is printed; `SEED=N` runs that one alone, and `ROUNDS=N` runs N seeds.

use std::collections::BTreeMap;

use crate::sim::Sim;

const STEPS: usize = 150;
/// From so many seeds on each planner must have been reached: even the rarest several times on the average.
const MANY: usize = 40;

#[test]
fn campaign_random_interleavings_keep_every_invariant_and_come_to_an_end() {
    let seeds = match testkit::seed() {
        Some(seed) => seed..seed + 1,
        None => 0..testkit::rounds(testkit::campaign_size(1, 4)),
    };
    let many = seeds.clone().count() >= MANY;
    let mut carried: BTreeMap<&'static str, u32> = BTreeMap::new();
    for seed in seeds {
        let mut sim = Sim::new(seed);
        let run = std::panic::AssertUnwindSafe(|| {
            for _ in 0..STEPS {
                sim.step();
            }
            sim.calm_down();
        });
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("repeat with: SEED={seed} cargo test -p records --test suite interleav");
            std::panic::resume_unwind(panic);
        }
        for (what, count) in sim.carried {
            *carried.entry(what).or_default() += count;
        }
    }
    println!("{carried:?}");
    // The storm must reach every planner, or it proves nothing about it.
    for what in [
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
        "give back",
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
        assert!(!many || carried.contains_key(what), "never carried out: {what}; {carried:?}");
    }
}
