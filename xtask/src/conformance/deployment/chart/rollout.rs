//! Checks which pod the Helm chart's `rollout.sh` replaces next, by calling its function `choose` outside a pod.

use anyhow::ensure;

use crate::conformance::deployment::manifests::CHART;
use crate::tools;

/// The state of each pod of a StatefulSet, by ordinal, and the expected decision. A state is `REVISION:HEALTH`. An
/// `unready` pod does not serve but may still vote, a `down` pod does neither, and a `replacing` pod is being deleted.
/// `evict` respects the disruption budget, and `delete` bypasses it.
const DECISIONS: [(&str, &str); 13] = [
    ("old:ready old:ready old:ready", "evict 2"),
    ("old:ready old:ready new:ready", "evict 1"),
    // A single unavailable pod is replaced first if it is old. Otherwise the script waits for it.
    ("old:down old:ready old:ready", "evict 0"),
    ("old:ready old:unready new:ready", "evict 1"),
    ("new:unready old:ready old:ready", "wait"),
    ("old:replacing old:ready old:ready", "wait"),
    // The new revision may be broken, so pod 0 keeps the old one, with which it may recover and restore the quorum.
    ("old:down old:ready new:down", "wait"),
    // With several unavailable pods, the script deletes the last old one that is down, and never an unready one.
    ("old:unready old:unready old:unready", "wait"),
    ("old:down old:down old:down", "delete 2"),
    ("old:down old:down new:unready", "delete 1"),
    ("old:down old:ready old:ready old:ready old:unready", "delete 0"),
    ("old:ready", "evict 0"), // A StatefulSet with one pod.
    ("new:down old:ready", "wait"),
];

/// Returns a shell program that runs `commands` with the script's functions.
pub(crate) fn with_functions(commands: &str) -> String {
    format!("source {CHART}/files/rollout.sh\n{commands}")
}

pub(crate) fn check_decisions() -> anyhow::Result<()> {
    for (states, expected) in DECISIONS {
        let program = with_functions(&format!("choose {states}"));
        let choice = tools::output(&mut tools::program("bash", &["-c", &program]))?;
        ensure!(choice.trim() == expected, "for {states}, expected {expected:?} but got {choice:?}");
    }
    Ok(())
}
