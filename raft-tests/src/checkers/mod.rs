//! Checks the clients' history against the committed Raft log, after a simulation has ended.
//!
//! ```text
//!  committed log ──> Replay (real state machine and its model) ───┐
//!                                                                 ├──> Matching of operations to commands
//!  History ───────────────────────────────────────────────────────┘            │
//!       witness · linearizability · watches · leases · runs · final state <────┘
//! ```
//! `witness` checks linearizability in the order of the responses' revisions, and `linearizability` by a search.
//! A checker returns *findings* (violations), and passes if there are none. A checker that gives up reports a finding.

mod exactly_once;
mod final_state;
mod leases;
mod linearizability;
mod operators;
mod replay;
mod runs;
#[cfg(test)]
mod tests;
mod watches;
mod witness;

#[cfg(feature = "sim")]
pub(crate) use self::exactly_once::LOCK_QUEUES;
pub use self::exactly_once::{Matching, Recorded};
pub use self::final_state::{FinalState, final_state};
pub use self::leases::{LeaseRules, leases};
pub use self::linearizability::{Limits, linearizability};
pub use self::operators::operators;
pub use self::replay::{Committed, LogEntry, Replay};
pub use self::runs::runs;
pub use self::watches::{WatchRules, watches};
pub use self::witness::witness;

use std::time::Duration;

use crate::history::{History, JobEventKind};
pub use crate::invariants::Violation as Finding;

/// Each checker reports at most this many findings.
const MAX_FINDINGS: usize = 20;

pub(crate) struct Findings {
    name: &'static str,
    findings: Vec<Finding>,
}

impl Findings {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, findings: Vec::new() }
    }

    pub(crate) fn add(&mut self, time: Option<Duration>, text: String) {
        self.add_as(self.name, time, text);
    }

    /// Adds a finding under the name of a specific property instead of the checker's name.
    pub(crate) fn add_as(&mut self, name: &'static str, time: Option<Duration>, text: String) {
        if self.findings.len() < MAX_FINDINGS {
            self.findings.push(Finding { name, at: time.unwrap_or_default(), text });
        }
    }

    pub(crate) fn into_vec(self) -> Vec<Finding> {
        self.findings
    }
}

/// The input of the checkers for one simulation.
pub struct Evidence<'a> {
    /// The committed log, from its first entry on.
    pub log: &'a [LogEntry],
    /// The clients' operations, and the events of watches and jobs.
    pub history: &'a History,
    /// The replicas' states after recovery. If empty, convergence and the completeness of watches are not checked.
    pub final_states: &'a [FinalState],
    /// Whether the history includes every client that wrote to the store.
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
    /// Requests to the job scheduler's run API, through which clients start jobs.
    pub run_calls: usize,
    /// Starts of job processes.
    pub job_starts: usize,
}

/// Runs every checker except [`operators()`] (for the admin APIs), which also needs the leader of each term.
pub fn check_all(evidence: &Evidence<'_>) -> (CheckCounts, Vec<Finding>) {
    let history = evidence.history;
    let replay = Replay::new(evidence.log);
    let matching = Matching::new(&replay, history, evidence.recorded);
    let watch_rules = WatchRules { expect_complete: !evidence.final_states.is_empty() };
    let mut findings = replay.findings.clone();
    findings.extend(matching.findings.iter().cloned());
    findings.extend(witness(&replay, history, &matching));
    findings.extend(linearizability(&replay, history, &matching, evidence.limits));
    findings.extend(watches(&replay, history, watch_rules));
    findings.extend(leases(&replay, evidence.log, history, &evidence.lease_rules));
    findings.extend(runs(history));
    findings.extend(final_state(&replay, evidence.final_states));
    (check_counts(&replay, history, &matching), findings)
}

fn check_counts(replay: &Replay, history: &History, matching: &Matching) -> CheckCounts {
    let operations = &history.operations;
    let unknown: Vec<usize> = (0..operations.len()).filter(|index| operations[*index].is_unknown()).collect();
    let ok = operations.iter().filter(|operation| operation.is_ok()).count();
    CheckCounts {
        operations: operations.len(),
        ok,
        failed: operations.len() - ok - unknown.len(),
        unknown: unknown.len(),
        unknown_committed: unknown.iter().filter(|index| matching.command_index(**index).is_some()).count(),
        commands: replay.executed.len(),
        revisions: usize::try_from(replay.revision() - 1).unwrap_or(0),
        watches: history.watches.len(),
        watch_events: history.watches.iter().map(|watch| watch.events().count()).sum(),
        run_calls: history.runs.len(),
        job_starts: history.jobs.iter().filter(|job| job.kind == JobEventKind::Started).count(),
    }
}
