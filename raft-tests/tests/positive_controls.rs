//! Injects bugs (`Control`s) into the planners, the functions that build the job service's transactions. The simulated
//! workload runs on one state machine without Raft, and its checkers must catch each bug within a few seeds.

use kv_types::controls::{Control, passed, set};
use raft_tests::workload::testing::{check, run};

const FAULT_SECONDS: u64 = 20; // Length of the fault phase, in virtual time.

/// Tries `seed_count` seeds from `first_seed` on, and returns the first that catches the bug, with its violations.
fn first_detection(control: Control, first_seed: u64, seed_count: u64) -> Option<(u64, Vec<String>)> {
    (first_seed..first_seed + seed_count).find_map(|seed| {
        set(Some(control));
        let recorded = run(seed, FAULT_SECONDS);
        let was_triggered = passed() > 0; // `passed` counts how often the buggy code ran.
        set(None);
        let violations = check(&recorded);
        (was_triggered && !violations.is_empty()).then_some((seed, violations))
    })
}

#[test]
fn campaign_injected_planner_bugs_are_caught_within_a_few_seeds() {
    // An injected bug affects the whole process, so a single test tries the bugs in turn.
    // The first bug lets one idempotency key create two jobs. The second lets a stale write mark a package READY.
    let budgets = [(Control::TriggerOutsideTxn, 4), (Control::ReadyWithoutGuard, 8)];
    for (control, seed_count) in budgets.into_iter().take(testkit::campaign_size(1, budgets.len())) {
        // `campaign_size(quick, full)` returns `full` if `METASTORE_CAMPAIGNS=full`, and otherwise `quick`.
        for first_seed in testkit::campaign_size(vec![2], vec![1, 100]) {
            let detection = first_detection(control, first_seed, seed_count);
            let (seed, violations) =
                detection.unwrap_or_else(|| panic!("{control}: not caught in {seed_count} seeds"));
            println!("{control}: seed {seed}: {}", violations[0]);
        }
    }
}
