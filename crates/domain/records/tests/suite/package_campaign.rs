//! Runs the cluster simulation in `sim` with a focus on packages: two dispatchers and three nodes perform every
//! operation on two packages, and run jobs on them. A *schedule* is the interleaving that one seed produces. At its end
//! the faults stop, and no record or file may be left behind.
//!
//! A failure prints its seed. `SEED=N` runs only that seed, and `ROUNDS=N` runs N seeds.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::sim::Sim;
use crate::sim_literal::NaiveSteps;

/// With at least this many schedules, every planner must have committed.
const SCHEDULES_FOR_COVERAGE: u64 = 1000;
/// The number of random steps before the faults stop.
const STEPS: usize = 80;
/// The simulation must detect each bug of the naive protocol within this many schedules.
const CAUGHT_WITHIN: u64 = 200;

/// Runs one schedule until the cluster has settled.
fn schedule(seed: u64, naive: NaiveSteps) -> Sim {
    let mut sim = Sim::empty(seed);
    sim.naive = naive;
    // The transactions of the naive protocol (see `sim_literal`) have no preconditions, so they can be applied twice.
    sim.world.allows_replay = naive != NaiveSteps::default();
    // Half of the schedules start with a package that jobs can run on.
    if sim.one_in(2) {
        sim.add_ready_package("a:1", "c0");
    }
    for _ in 0..STEPS {
        sim.package_step();
    }
    sim.settle();
    sim
}

type CommitCounts = BTreeMap<&'static str, u64>;

/// Runs the schedules on all cores, and returns the number of commits of each planner.
fn run(seeds: std::ops::Range<u64>) -> CommitCounts {
    let (next, total) = (AtomicU64::new(seeds.start), Mutex::new(CommitCounts::new()));
    let work = || {
        let mut commits = CommitCounts::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            match catch_unwind(AssertUnwindSafe(|| schedule(seed, NaiveSteps::default()))) {
                Ok(sim) => {
                    for (planner, count) in sim.commits {
                        *commits.entry(planner).or_default() += u64::from(count);
                    }
                }
                Err(panic) => {
                    eprintln!("repeat with: SEED={seed} cargo test -p records --test suite package_campaign");
                    resume_unwind(panic);
                }
            }
        }
        let mut total = total.lock().expect("no thread panics while it holds the lock");
        commits.into_iter().for_each(|(planner, count)| *total.entry(planner).or_default() += count);
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
    });
    total.into_inner().expect("no thread panics while it holds the lock")
}

#[test]
fn campaign_every_schedule_keeps_the_package_invariants_and_leaks_nothing() {
    if let Some(seed) = testkit::seed() {
        run(seed..seed + 1);
        return;
    }
    let schedules = testkit::rounds(testkit::campaign_size(4, SCHEDULES_FOR_COVERAGE));
    let commits = run(0..schedules);
    println!("{schedules} schedules: {commits:?}");
    // The schedules prove nothing about a planner that they never reach.
    for planner in [
        "reserve",
        "announce",
        "uploaded",
        "take_over",
        "stranded",
        "coordinator_lost",
        "ready",
        "abort",
        "register",
        "inspected",
        "announce_found",
        "adopted",
        "abort_register",
        "fetching",
        "present",
        "failed",
        "corrupt",
        "remove",
        "force_remove",
        "draining",
        "dropped",
        "dead_copy",
        "finish",
        "sweep_private",
        "admit",
        "claim",
        "begin_use",
        "start_attempt",
        "ended",
        "release",
    ] {
        assert!(
            commits.contains_key(planner) || schedules < SCHEDULES_FOR_COVERAGE,
            "never committed: {planner}; {commits:?}"
        );
    }
}

/// Returns the seed of a schedule whose panic message contains `violation`, and the first line of that message. The search
/// starts at the seed `first_seed`.
fn find_violation(naive: NaiveSteps, violation: &str, first_seed: u64) -> (u64, String) {
    for seed in (first_seed..CAUGHT_WITHIN).chain(0..first_seed) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| schedule(seed, naive))) {
            let text = panic.downcast_ref::<String>().cloned().unwrap_or_default();
            if text.contains(violation) {
                return (seed, text.lines().next().unwrap_or_default().to_owned());
            }
        }
    }
    panic!("{naive:?}: no {violation:?} within {CAUGHT_WITHIN} schedules");
}

#[test]
fn the_simulation_detects_the_bugs_of_the_naive_protocol() {
    // The naive create breaks an invariant of the records. The naive removal lets a job start without its files, for
    // which `Sim::start_main` panics with the second text. `first_seed` is tried first, to save time.
    for (naive, violation, first_seed) in [
        (NaiveSteps { create: true, remove: false }, "invariant: ", 3),
        (NaiveSteps { create: false, remove: true }, " is not on Proc", 20),
    ] {
        let (seed, text) = find_violation(naive, violation, first_seed);
        println!("{naive:?} is caught by schedule {seed}: {text}");
    }
}
