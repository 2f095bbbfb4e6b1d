//! Lists the injected bugs (mutation tests), and the checkers that must catch each of them.
//!
//! Each bug is in the product's code, behind a variant of `Control` (as in an experiment's positive control). `cargo
//! xtask prove --controls` enables one bug in each simulator process, and tries seeds until a listed checker reports
//! it.

use kv_types::controls::Control;

/// An injected bug and how it must be detected.
#[derive(Debug, Clone, Copy)]
pub struct BugDetection {
    /// The switch that injects the bug.
    pub control: Control,
    /// The names under which checkers and invariants report a violation. At least one of them must be reported.
    pub caught_by: &'static [&'static str],
    /// The bug must be caught within this many consecutive seeds. The budget is twice the measured need.
    pub seed_budget: u32,
}

const fn bug(control: Control, seed_budget: u32, caught_by: &'static [&'static str]) -> BugDetection {
    BugDetection { control, caught_by, seed_budget }
}

/// The seed that last caught each hard-to-hit bug. Trying it first only saves time. Update it when `cargo xtask prove
/// --controls` needs more seeds for a bug.
pub const LIKELY_SEEDS: [(Control, u32); 9] = [
    (Control::AlarmsWithoutReadIndex, 52),
    (Control::LeaseTimeWithoutLeader, 7),
    (Control::MembersWithoutReadIndex, 12),
    (Control::MoveLeaderUnseen, 7),
    (Control::ReadyWithoutGuard, 6),
    (Control::RevokeByDeposedLeader, 1),
    (Control::SkippedFsync, 7),
    (Control::VoteAfterLostLog, 26),
    (Control::WatchSkipsAtJump, 53),
];

/// Every injected bug, in the order of `Control::ALL`: `bug(control, seed_budget, caught_by)`.
pub const BUG_DETECTIONS: [BugDetection; Control::ALL.len()] = [
    bug(Control::ReadWithoutReadIndex, 15, &["stale", "real-time", "linearizability"]),
    bug(Control::AckBeforeQuorum, 15, &["committed-quorum", "committed-immutable", "leader-completeness"]),
    // A replica with a gap in its log refuses to start, so the check of the cluster's recovery ("heal") can fail too.
    bug(Control::SkippedFsync, 15, &["durable-log", "committed-quorum", "lost", "heal"]),
    bug(Control::IndexApartFromData, 40, &["equal-state", "final-state", "seen-state", "revisions"]),
    bug(Control::DedupForgottenInCheckpoint, 30, &["equal-state", "final-state", "seen-state"]),
    bug(
        Control::RevokeByDeposedLeader,
        60,
        &[
            "lease-shortened",
            "lease-deposed",
            "wrong-revision",
            "seen-state",
            "final-state",
            "lost",
            "wrong-answer",
            "stale",
        ],
    ),
    bug(Control::ReadyWithoutGuard, 60, &["records", "package-bytes"]),
    bug(Control::TriggerOutsideTxn, 40, &["records", "one-job", "one-request", "lost-run"]),
    bug(Control::VoteNotDurable, 20, &["election-safety", "monotonic"]),
    bug(Control::WatchSkipsAtJump, 100, &["reliable", "resumable", "bookmarkable", "watch-complete"]),
    bug(Control::LeaseTimeWithoutLeader, 40, &["lease-shortened", "lease-outage", "lease-bounds"]),
    bug(Control::PurgeBeforeVerified, 15, &["log-order"]),
    bug(Control::SnapshotOfTwoMoments, 15, &["snapshot"]),
    bug(Control::HashKvOfNewest, 15, &["hash-kv"]),
    bug(Control::AlarmsWithoutReadIndex, 60, &["alarms"]),
    bug(Control::MoveLeaderUnseen, 15, &["move-leader"]),
    bug(Control::MembersWithoutReadIndex, 40, &["members"]),
    bug(Control::LockOutOfTurn, 15, &["turn"]),
    bug(Control::VoteAfterLostLog, 40, &["leader-completeness", "committed-immutable"]),
];

/// Enables an injected bug. Panics if the build lacks the feature `positive-controls`.
pub fn enable(control: Option<Control>) {
    #[cfg(feature = "positive-controls")]
    kv_types::controls::set(control);
    #[cfg(not(feature = "positive-controls"))]
    assert!(control.is_none(), "this build has no injected bugs");
}

/// Disables the injected bug, and returns how often its code was reached.
pub fn disable() -> u64 {
    #[cfg(feature = "positive-controls")]
    {
        let hits = kv_types::controls::passed();
        kv_types::controls::set(None);
        hits
    }
    #[cfg(not(feature = "positive-controls"))]
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_injected_bug_is_listed_once() {
        for (detection, control) in BUG_DETECTIONS.iter().zip(Control::ALL) {
            assert_eq!(detection.control, control, "in the order of `Control::ALL`");
            assert!(!detection.caught_by.is_empty() && detection.seed_budget > 0);
        }
    }
}
