//! State Machine Safety: if a replica has applied an entry at an index, no replica applies a different entry there.
//!
//! Source: the Raft paper, figure 3. Applied entries are looked up in the replica's log. Entries that a replica
//! received in a checkpoint (Raft snapshot) are covered by [`super::equal_state`].

use std::collections::BTreeMap;

use super::step::{Invariant, Step};
use super::view::{EntryMark, ReplicaId};

#[derive(Default)]
pub(crate) struct StateMachineSafety {
    /// The first entry that any replica applied at each index, identified by its term and checksum.
    applied: BTreeMap<u64, EntryMark>,
    /// Each replica's (incarnation, last checked index). A restart begins a new incarnation, which is checked again.
    checked: BTreeMap<ReplicaId, (u64, u64)>,
}

impl Invariant for StateMachineSafety {
    fn name(&self) -> &'static str {
        "state-machine-safety"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive() {
            let Some(log) = step.logs.get(&replica.id) else { continue };
            let (incarnation, checked_index) = self.checked.get(&replica.id).copied().unwrap_or_default();
            let from = if incarnation == replica.incarnation { checked_index } else { 0 };
            for index in from.max(log.purged()) + 1..=replica.applied {
                let Some(entry) = log.get(index) else {
                    violations.push(format!("{} applied {index}, which its log does not have", replica.id));
                    break;
                };
                let first = *self.applied.entry(index).or_insert(entry);
                if first != entry {
                    violations.push(format!(
                        "{} applied an entry of term {} at {index}, where another replica applied one of term {}",
                        replica.id, entry.term, first.term
                    ));
                }
            }
            self.checked.insert(replica.id, (replica.incarnation, from.max(replica.applied)));
        }
    }
}
