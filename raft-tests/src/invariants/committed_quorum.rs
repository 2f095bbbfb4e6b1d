//! Committed on a quorum: every committed or applied entry is durable on a majority of the voters.
//!
//! Source: the Raft paper, section 5.3 and figure 2; openraft issue 1802 was a violation. The durable log of a replica
//! that is down counts too. By Log Matching, it is enough to check the last entry of `step.ledger`, the committed log.
//!
//! Around a membership change, a quorum of either the old or the new configuration is accepted. The two intersect,
//! because a change adds or removes one voter. A leader uses a configuration as soon as it is in its log, so a follower
//! may learn of a commit before it learns of the configuration that committed it.

use std::collections::BTreeSet;

use super::step::{Invariant, Step};
use super::view::ReplicaId;

/// A configuration: one set of voters, or two during joint consensus.
type Configuration = Vec<BTreeSet<ReplicaId>>;

/// Tracks the configurations under which the last committed entry may have been committed.
#[derive(Default)]
pub(crate) struct CommittedQuorum {
    max_applied: u64,
    /// The configurations of the replicas that had the highest commit index in the previous step.
    previous_configs: Vec<Configuration>,
    commit_index: u64,
    /// The configurations in the step that committed `commit_index` and in the step before. One must have a quorum.
    candidates: Vec<Configuration>,
}

impl Invariant for CommittedQuorum {
    fn name(&self) -> &'static str {
        "committed-quorum"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive() {
            if replica.applied <= self.max_applied {
                continue;
            }
            self.max_applied = replica.applied;
            if replica.applied > step.ledger.last() {
                violations.push(format!(
                    "{} applied {}, which no replica has committed",
                    replica.id, self.max_applied
                ));
            }
        }
        let Some(entry) = step.ledger.get(step.ledger.last()) else { return };
        let up_to_date = step.alive().filter(|replica| replica.committed == entry.index);
        let configs: Vec<Configuration> = up_to_date.map(|replica| replica.voters.clone()).collect();
        if configs.is_empty() {
            return;
        }
        if self.commit_index != entry.index {
            self.commit_index = entry.index;
            self.candidates = std::mem::take(&mut self.previous_configs);
            self.candidates.extend_from_slice(&configs);
            self.candidates.retain(|config| !config.is_empty());
            self.candidates.dedup();
        }
        self.previous_configs = configs;
        let has_entry = |id: &&u64| step.logs.get(id).is_some_and(|log| log.covers_durably(entry));
        let copies = |voters: &BTreeSet<ReplicaId>| voters.iter().filter(has_entry).count();
        let lacks_quorum = |voters: &&BTreeSet<ReplicaId>| copies(voters) * 2 <= voters.len();
        // The invariant holds if some candidate has a quorum in each of its voter sets.
        if self.candidates.iter().any(|config| !config.iter().any(|voters| lacks_quorum(&voters))) {
            return;
        }
        for voters in self.candidates.iter().flatten().filter(lacks_quorum) {
            violations.push(format!(
                "entry {} of term {} is committed and durable on {} of the {} voters",
                entry.index,
                entry.term,
                copies(voters),
                voters.len()
            ));
        }
    }
}
