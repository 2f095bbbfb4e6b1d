//! Checks linearizability by searching for a valid order of the operations, as Porcupine and Knossos do.
//!
//! Operations are split into *actions*: a range becomes one read per key, and the end of a lease one delete per key. A
//! transaction stays whole and connects its keys. Linearizability is a local property, so each group of connected keys
//! is searched on its own.
//!
//! Before the search, each write with unknown outcome is looked up in the committed log, and dropped if it is absent.
//! The search uses revisions to identify versions and to choose what to try first, but never as proof of an order.
//!
//! The algorithm is Wing and Gong's, with Lowe's cache of (linearized actions, state). It is bounded by steps instead
//! of time, so the verdict does not depend on the machine. Reaching the bound is a finding, not a pass.

mod actions;
mod groups;
mod search;
mod state;

use super::exactly_once::Matching;
use super::replay::Replay;
use super::{Finding, Findings};
use crate::history::History;

use self::search::SearchOutcome;

/// Bounds of the search.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum steps per group. A release build takes about a million a second, a debug build a tenth of that.
    pub steps: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { steps: 2_000_000 }
    }
}

/// `replay` is the executed log, and `matching` pairs the history's operations with the log's commands.
pub fn linearizability(
    replay: &Replay,
    history: &History,
    matching: &Matching,
    limits: Limits,
) -> Vec<Finding> {
    let mut findings = Findings::new("linearizability");
    let actions = actions::from_history(replay, history, matching);
    for group in groups::partition(actions) {
        match search::search(&group, limits.steps) {
            SearchOutcome::Linearizable => {}
            SearchOutcome::NotLinearizable { stuck } => {
                let keys = group.keys.len();
                let text = format!("cannot linearize {stuck} (a group of {keys} keys)");
                findings.add(Some(stuck.invoked_at), text);
            }
            SearchOutcome::StepLimitReached => {
                let (actions, keys) = (group.actions.len(), group.keys.len());
                let text =
                    format!("gave up on {actions} actions on {keys} keys after {} steps", limits.steps);
                findings.add_as("gave-up", None, text);
            }
        }
    }
    findings.into_vec()
}
