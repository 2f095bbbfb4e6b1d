//! Leader Completeness: an entry that was committed in a term is in the log of every leader of a later term.
//!
//! Source: the Raft paper, figure 3 and section 5.4.3. Each leader is checked once, when it is first seen. By Log
//! Matching, it is enough to look up one entry in `step.ledger` (the committed entries): the last of an earlier term.

use std::collections::BTreeSet;

use super::step::{Invariant, Step};
use super::view::ReplicaId;

#[derive(Default)]
pub(crate) struct LeaderCompleteness {
    checked: BTreeSet<(u64, ReplicaId)>, // (term, leader)
}

impl Invariant for LeaderCompleteness {
    fn name(&self) -> &'static str {
        "leader-completeness"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive().filter(|replica| replica.is_leader) {
            if !self.checked.insert((replica.term, replica.id)) {
                continue;
            }
            let Some(committed) = step.ledger.last_before_term(replica.term) else { continue };
            if !step.logs.get(&replica.id).is_some_and(|log| log.covers(committed)) {
                violations.push(format!(
                    "{} leads term {} without entry {} of term {}, which was committed before",
                    replica.id, replica.term, committed.index, committed.term
                ));
            }
        }
    }
}
