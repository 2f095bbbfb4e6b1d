//! Leader Append-Only: a leader never overwrites or deletes entries in its log.
//!
//! Source: the Raft paper, figure 3.

use super::step::{Invariant, Step};

/// Reports a truncation by a replica that led the same term before and after the step.
pub(crate) struct LeaderAppendOnly;

impl Invariant for LeaderAppendOnly {
    fn name(&self) -> &'static str {
        "leader-append-only"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive().filter(|replica| replica.is_leader) {
            let was_leader = step
                .before_unless_restarted(replica)
                .is_some_and(|before| before.is_leader && before.term == replica.term);
            let truncated_from = step.log_effects.get(&replica.id).and_then(|effects| effects.truncated_from);
            if let (true, Some(from)) = (was_leader, truncated_from) {
                violations.push(format!(
                    "{} leads term {} and dropped entries from {from} on",
                    replica.id, replica.term
                ));
            }
        }
    }
}
