//! Checks the safety invariants after every step (tick) of a simulated cluster. Each invariant has its own file.
//!
//! ```text
//!  ClusterView (indexes, log changes) ──> LogMirror (a copy of each log) ──┐
//!                                    └──> Ledger (all committed entries) ──┴──> every invariant ──> Violations
//! ```
//! The checks are incremental, so a step costs only as much as what changed. An entry counts as committed once any
//! replica's commit index has covered it.

mod committed_immutable;
mod committed_quorum;
mod durable_log;
mod election_safety;
mod equal_state;
mod leader_append_only;
mod leader_completeness;
mod lease_bounds;
mod ledger;
mod log_matching;
mod log_order;
mod mirror;
mod monotonic;
mod record_rules;
mod revisions;
mod state_machine_safety;
mod step;
#[cfg(test)]
mod tests;
mod view;

pub use self::view::{ClusterView, EntryMark, LeaseMark, LogChange, ReplicaId, ReplicaView};

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use self::ledger::Ledger;
use self::mirror::{LogEffects, LogMirror};
use self::step::{Invariant, LastSeen, Step};

/// The most violations that are reported for one invariant. The first is usually the cause.
const MAX_REPORTED: usize = 10;

/// A failure of an invariant or a checker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name, or the checker's.
    pub name: &'static str,
    /// The time at which the violation was detected.
    pub at: Duration,
    /// What is wrong, in one sentence.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {:?}: {}", self.name, self.at, self.text)
    }
}

/// All invariants, with their state from the previous steps.
pub struct Invariants {
    logs: BTreeMap<ReplicaId, LogMirror>,
    before: BTreeMap<ReplicaId, LastSeen>,
    ledger: Ledger,
    invariants: Vec<Box<dyn Invariant + Send>>,
    reported: BTreeMap<&'static str, usize>,
}

impl Default for Invariants {
    fn default() -> Self {
        Self::new()
    }
}

impl Invariants {
    /// Creates the invariants. They must observe the cluster from its first start.
    pub fn new() -> Self {
        Self {
            logs: BTreeMap::new(),
            before: BTreeMap::new(),
            ledger: Ledger::default(),
            invariants: vec![
                Box::<election_safety::ElectionSafety>::default(),
                Box::<log_matching::LogMatching>::default(),
                Box::new(leader_append_only::LeaderAppendOnly),
                Box::<leader_completeness::LeaderCompleteness>::default(),
                Box::<state_machine_safety::StateMachineSafety>::default(),
                Box::<committed_quorum::CommittedQuorum>::default(),
                Box::new(committed_immutable::CommittedImmutable),
                Box::new(durable_log::DurableLog),
                Box::new(log_order::LogOrder),
                Box::new(monotonic::Monotonic),
                Box::<equal_state::EqualState>::default(),
                Box::new(revisions::Revisions),
                Box::<lease_bounds::LeaseBounds>::default(),
                Box::<record_rules::RecordRules>::default(),
            ],
            reported: BTreeMap::new(),
        }
    }

    /// Checks the cluster after a step, and returns the violations found in it.
    pub fn check(&mut self, view: &ClusterView) -> Vec<Violation> {
        let log_effects = self.apply_log_changes(view);
        let conflicts = self.ledger.record_commits(view, &self.logs);
        let step = Step {
            view,
            logs: &self.logs,
            before: &self.before,
            log_effects: &log_effects,
            ledger: &self.ledger,
            conflicts: &conflicts,
        };
        let mut violations = Vec::new();
        for invariant in &mut self.invariants {
            let name = invariant.name();
            let mut texts = Vec::new();
            invariant.check(&step, &mut texts);
            let count = self.reported.entry(name).or_default();
            texts.truncate(MAX_REPORTED - *count);
            *count += texts.len();
            violations.extend(texts.into_iter().map(|text| Violation { name, at: view.at, text }));
        }
        self.update_last_seen(view);
        violations
    }

    /// Returns the virtual time of the first step in which a replica had committed this index.
    #[cfg(feature = "sim")]
    pub(crate) fn committed_at(&self, index: u64) -> Option<Duration> {
        self.ledger.committed_at(index)
    }

    fn apply_log_changes(&mut self, view: &ClusterView) -> BTreeMap<ReplicaId, LogEffects> {
        let mut log_effects = BTreeMap::new();
        for replica in view.replicas.iter().filter(|replica| !replica.log_changes.is_empty()) {
            let log = self.logs.entry(replica.id).or_default();
            let mut effects = LogEffects::default();
            replica.log_changes.iter().for_each(|change| log.apply(change, &mut effects));
            log_effects.insert(replica.id, effects);
        }
        log_effects
    }

    fn update_last_seen(&mut self, view: &ClusterView) {
        for replica in &view.replicas {
            let last_seen = self.before.entry(replica.id).or_default();
            last_seen.update(replica);
        }
    }
}
