//! Election Safety: at most one leader is elected in a term, and a replica never changes its vote within a term.
//!
//! Source: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (the Raft paper), figure 3 and
//! section 5.2. By figure 2, term and vote are persisted before they are sent, so a leader's own vote must be durable.

use std::collections::BTreeMap;

use super::step::{Invariant, Step};
use super::view::ReplicaId;

/// Remembers the leader of each term.
#[derive(Default)]
pub(crate) struct ElectionSafety {
    leaders: BTreeMap<u64, ReplicaId>,
}

impl Invariant for ElectionSafety {
    fn name(&self) -> &'static str {
        "election-safety"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive() {
            if replica.is_leader {
                let first_leader = *self.leaders.entry(replica.term).or_insert(replica.id);
                if first_leader != replica.id {
                    violations.push(format!(
                        "{first_leader} and {} both lead in term {}",
                        replica.id, replica.term
                    ));
                }
                if replica.durable_term < replica.term {
                    violations.push(format!(
                        "{} leads in term {}, and its disk has a vote of term {}",
                        replica.id, replica.term, replica.durable_term
                    ));
                }
            }
            let Some(before) = step.before.get(&replica.id) else { continue };
            let vote_changed = before.vote.is_some() && replica.vote != before.vote;
            if before.term == replica.term && vote_changed {
                violations.push(format!(
                    "{} voted for {:?} and then {:?} in term {}",
                    replica.id, before.vote, replica.vote, replica.term
                ));
            }
        }
    }
}
