//! The known bugs of the domain are caught by the workload already on a store without Raft.

use meta_types::controls::{Control, passed, set};
use raft_tests::workload::testing::{check, run};

/// Virtual seconds of storm.
const STORM_S: u64 = 20;

/// The first seed from `first` on that shows the bug, and what it showed.
fn caught(control: Control, first: u64, within: u64) -> Option<(u64, Vec<String>)> {
    (first..first + within).find_map(|seed| {
        set(Some(control));
        let seen = run(seed, STORM_S);
        let was_passed = passed() > 0;
        set(None);
        let found = check(&seen);
        (was_passed && !found.is_empty()).then_some((seed, found))
    })
}

#[test]
fn campaign_the_bugs_of_the_domain_are_caught_in_a_few_seeds() {
    // One test: the switch is of the process.
    let controls = [(Control::TriggerOutsideTxn, 4), (Control::ReadyWithoutGuard, 8)];
    for (control, within) in controls.into_iter().take(testkit::campaign_size(1, controls.len())) {
        for first in testkit::campaign_size(vec![2], vec![1, 100]) {
            let caught = caught(control, first, within);
            let (seed, found) = caught.unwrap_or_else(|| panic!("{control}: not in {within} seeds"));
            println!("{control}: seed {seed}: {}", found[0]);
        }
    }
}
