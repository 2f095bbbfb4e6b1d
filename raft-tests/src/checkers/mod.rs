//! Checks the clients' history against the committed log, after a run has ended.
//!
//! ```text
//!  committed log ──> Replay (meta_core and the reference model) ──┐
//!                                                                 ├──> Matching of operations to commands
//!  History ───────────────────────────────────────────────────────┘            │
//!       witness · linearizability · watches · leases · runs · final state <────┘
//! ```
//! A checker returns findings, and passes if there are none. A checker that cannot finish reports that as a finding.

mod final_state;
mod leases;
mod linearizability;
mod matching;
mod operators;
mod replay;
mod runs;
#[cfg(test)]
mod tests;
mod watches;
mod witness;

pub use self::final_state::{FinalState, final_state};
pub use self::leases::{LeaseRules, leases};
pub use self::linearizability::{Limits, linearizability};
pub use self::matching::{LOCK_QUEUES, Matching, Recorded};
pub use self::operators::operators;
pub use self::replay::{Executed, LogEntry, Replay};
pub use self::runs::runs;
pub use self::watches::{WatchRules, watches};
pub use self::witness::witness;

use std::time::Duration;

use crate::history::History;
pub use crate::invariants::Violation as Finding;

/// Further findings of a checker are dropped.
const MAX_FINDINGS: usize = 20;

/// Collects the findings of one checker.
pub(crate) struct Findings {
    name: &'static str,
    found: Vec<Finding>,
}

impl Findings {
    pub(crate) fn of(name: &'static str) -> Self {
        Self { name, found: Vec::new() }
    }

    pub(crate) fn add(&mut self, at: Option<Duration>, text: String) {
        self.add_as(self.name, at, text);
    }

    /// Adds a finding under the name of a specific property instead of the checker's name.
    pub(crate) fn add_as(&mut self, name: &'static str, at: Option<Duration>, text: String) {
        if self.found.len() < MAX_FINDINGS {
            self.found.push(Finding { name, at: at.unwrap_or_default(), text });
        }
    }

    pub(crate) fn into_vec(self) -> Vec<Finding> {
        self.found
    }
}

/// The input of the checkers for one run.
pub struct Evidence<'a> {
    /// The committed log, from its first entry on.
    pub log: &'a [LogEntry],
    /// The recorded operations and events.
    pub history: &'a History,
    /// The replicas' states after recovery. If empty, convergence and the completeness of watches are not checked.
    pub finals: &'a [FinalState],
    /// Whether the history covers every writer.
    pub recorded: Recorded,
    /// The time bounds of the lease checker.
    pub lease_rules: LeaseRules,
    /// Bounds of the search for a linearization.
    pub limits: Limits,
}

/// Counts of what was checked, for the report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckCounts {
    /// Operations on the store.
    pub operations: usize,
    /// Operations that succeeded.
    pub ok: usize,
    /// Operations that definitely failed.
    pub failed: usize,
    /// Operations with unknown outcome.
    pub unknown: usize,
    /// Writes with unknown outcome that are in the committed log.
    pub unknown_committed: usize,
    /// Committed commands.
    pub commands: usize,
    /// Revisions written.
    pub revisions: usize,
    /// Watch streams.
    pub watches: usize,
    /// Events that watches delivered.
    pub watch_events: usize,
    /// Requests to the run API.
    pub run_calls: usize,
    /// Starts of job processes.
    pub job_starts: usize,
}

/// Runs every checker.
pub fn check_all(evidence: &Evidence<'_>) -> (CheckCounts, Vec<Finding>) {
    let history = evidence.history;
    let replay = Replay::of(evidence.log);
    let matching = Matching::of(&replay, history, evidence.recorded);
    let watch_rules = WatchRules { expect_complete: !evidence.finals.is_empty() };
    let mut found = replay.findings.clone();
    found.extend(matching.findings.iter().cloned());
    found.extend(witness(&replay, history, &matching));
    found.extend(linearizability(&replay, history, &matching, evidence.limits));
    found.extend(watches(&replay, history, watch_rules));
    found.extend(leases(&replay, evidence.log, history, &evidence.lease_rules));
    found.extend(runs(history));
    found.extend(final_state(&replay, evidence.finals));
    (figures(&replay, history, &matching), found)
}

fn figures(replay: &Replay, history: &History, matching: &Matching) -> CheckCounts {
    let operations = &history.operations;
    let unknown: Vec<usize> = (0..operations.len()).filter(|index| operations[*index].is_unknown()).collect();
    let ok = operations.iter().filter(|operation| operation.is_ok()).count();
    CheckCounts {
        operations: operations.len(),
        ok,
        failed: operations.len() - ok - unknown.len(),
        unknown: unknown.len(),
        unknown_committed: unknown.iter().filter(|index| matching.executed(**index).is_some()).count(),
        commands: replay.executed.len(),
        revisions: usize::try_from(replay.revision() - 1).unwrap_or(0),
        watches: history.watches.len(),
        watch_events: history.watches.iter().map(|watch| watch.events().count()).sum(),
        run_calls: history.runs.len(),
        job_starts: history
            .jobs
            .iter()
            .filter(|job| job.kind == crate::history::JobEventKind::Started)
            .count(),
    }
}
