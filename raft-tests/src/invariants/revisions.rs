//! Gapless revisions: the store starts at revision 1, and each log entry advances the revision by exactly the number of
//! revisions that the entry wrote.
//!
//! Source: etcd's data model. The check for gaps needs `ReplicaView::states`, the state after each applied entry. The
//! simulator does not provide those states, so there `sim::verdict` finds gaps, with a replay of the log.

use std::collections::BTreeMap;

use meta_types::Revision;

use super::step::{Invariant, Step};
use super::view::ReplicaId;

const INITIAL_REVISION: Revision = 1;

/// Remembers each replica's last incarnation (its start count), applied index and revision.
#[derive(Default)]
pub struct Revisions {
    last: BTreeMap<ReplicaId, (u64, u64, Revision)>,
}

impl Invariant for Revisions {
    fn name(&self) -> &'static str {
        "revisions"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive() {
            if replica.revision < INITIAL_REVISION {
                violations.push(format!("{} is at revision {}", replica.id, replica.revision));
            }
            for mark in &replica.states {
                let last = self.last.get(&replica.id).copied();
                // The revision before this entry. It is unknown after a restart or a skipped entry, except at index 1.
                let before = match last {
                    Some((incarnation, index, revision))
                        if incarnation == replica.incarnation && index + 1 == mark.index =>
                    {
                        Some(revision)
                    }
                    _ => (mark.index == 1).then_some(INITIAL_REVISION),
                };
                let expected = before.map(|before| before + mark.revisions_written as Revision);
                if expected.is_some_and(|expected| expected != mark.revision) {
                    violations.push(format!(
                        "{}: entry {} wrote {} revisions and went from {before:?} to {}",
                        replica.id, mark.index, mark.revisions_written, mark.revision
                    ));
                }
                self.last.insert(replica.id, (replica.incarnation, mark.index, mark.revision));
            }
        }
    }
}
