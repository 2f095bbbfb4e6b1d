//! Tests that the workload catches the bugs injected into the planners, on a single state machine without Raft.

use meta_types::controls::{Control, passed, set};
use raft_tests::workload::testing::{check, run};

/// Length of the fault phase, in virtual seconds.
const FAULT_SECONDS: u64 = 20;

/// Tries `seeds` seeds from `first` on, and returns the first that catches the bug, with its violations.
fn caught(control: Control, first: u64, seeds: u64) -> Option<(u64, Vec<String>)> {
    (first..first + seeds).find_map(|seed| {
        set(Some(control));
        let seen = run(seed, FAULT_SECONDS);
        let was_triggered = passed() > 0;
        set(None);
        let violations = check(&seen);
        (was_triggered && !violations.is_empty()).then_some((seed, violations))
    })
}

#[test]
fn campaign_injected_planner_bugs_are_caught_within_a_few_seeds() {
    // An injected bug affects the whole process, so a single test tries them in turn.
    let controls = [(Control::TriggerOutsideTxn, 4), (Control::ReadyWithoutGuard, 8)];
    for (control, seeds) in controls.into_iter().take(testkit::campaign_size(1, controls.len())) {
        for first in testkit::campaign_size(vec![2], vec![1, 100]) {
            let caught = caught(control, first, seeds);
            let (seed, violations) =
                caught.unwrap_or_else(|| panic!("{control}: not caught in {seeds} seeds"));
            println!("{control}: seed {seed}: {}", violations[0]);
        }
    }
}
