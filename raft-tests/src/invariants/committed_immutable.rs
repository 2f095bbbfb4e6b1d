//! Committed entries are immutable: no replica commits a different entry at a committed index, or truncates an entry
//! that it knew to be committed.
//!
//! Source: the Raft paper, section 5.4. openraft's simulation has the same invariant ("committed immutable").

use super::step::{Invariant, Step};

pub(crate) struct CommittedImmutable;

impl Invariant for CommittedImmutable {
    fn name(&self) -> &'static str {
        "committed-immutable"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for conflict in step.conflicts {
            violations.push(format!(
                "{} committed an entry of term {} at index {}, where one of term {} was already committed",
                conflict.replica, conflict.entry.term, conflict.entry.index, conflict.committed.term
            ));
        }
        for (id, effects) in step.log_effects {
            let Some(from) = effects.truncated_from else { continue };
            let commit_index = step.before.get(id).map_or(0, |before| before.committed);
            // Entries up to `purged` are in a checkpoint (Raft snapshot), so their removal loses nothing.
            let purged = step.logs.get(id).map_or(0, |log| log.purged());
            if from.max(purged + 1) <= commit_index {
                violations
                    .push(format!("{id} truncated its log from {from}, but had committed {commit_index}"));
            }
        }
    }
}
