//! Reports the counters and violations of one simulated seed to `cargo xtask prove`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The result of one seed. It passed if `violations` is empty.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The cluster size.
    pub replicas: u64,
    /// Client calls that succeeded.
    pub ok: u64,
    /// Calls that definitely had no effect.
    pub failed: u64,
    /// Calls whose outcome is unknown to the client.
    pub unknown: u64,
    /// Calls with an unknown outcome that are in the committed log.
    pub unknown_committed: u64,
    /// Watches opened.
    pub watches: u64,
    /// Events that the watches delivered.
    pub watch_events: u64,
    /// Calls to the job scheduler's API for runs (submissions).
    pub run_calls: u64,
    /// Starts of job processes.
    pub job_starts: u64,
    /// 1 if the checkers ran on the clients' history, and otherwise 0.
    pub histories: u64,
    /// Entries committed.
    pub entries: u64,
    /// Terms with a leader.
    pub leaders: u64,
    /// Starts of replicas.
    pub replica_starts: u64,
    /// Simulation steps. The invariants are checked after each.
    pub steps: u64,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// Faults that took effect, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Responses to administrative calls (snapshots, alarms and so on) that were checked, by kind.
    pub operator_responses: BTreeMap<String, u64>,
    /// How often the code of the enabled injected bug was reached.
    pub injected_bug_hits: u64,
    /// The violations, each as `NAME at TIME: TEXT`.
    pub violations: Vec<String>,
    /// A hash of all events. Two simulations of the same seed must produce the same hash.
    pub trace_hash: u64,
}

impl Report {
    /// Returns the JSON object that `prove` prints.
    pub fn to_json(&self) -> Value {
        json!({
            "seed": self.seed,
            "replicas": self.replicas,
            "ok": self.ok,
            "failed": self.failed,
            "unknown": self.unknown,
            "unknown_committed": self.unknown_committed,
            "watches": self.watches,
            "watch_events": self.watch_events,
            "run_calls": self.run_calls,
            "job_starts": self.job_starts,
            "histories": self.histories,
            "entries": self.entries,
            "leaders": self.leaders,
            "boots": self.replica_starts,
            "steps": self.steps,
            "virtual_ms": self.virtual_ms,
            "faults": self.faults,
            "told": self.operator_responses,
            "control_passed": self.injected_bug_hits,
            "violations": self.violations,
            "trace": format!("{:016x}", self.trace_hash),
        })
    }
}
