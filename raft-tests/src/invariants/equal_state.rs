//! Deterministic state: replicas at the same applied index have the same revision and state hash.
//!
//! Source: the Raft paper, section 2 (identical state machines compute identical copies of the same state); etcd
//! issue 13766, where members differed silently because the index was saved apart from the data.

use std::collections::BTreeMap;

use kv_types::Revision;

use super::step::{Invariant, Step};
use super::view::ReplicaId;

/// Remembers the first replica seen at each applied index, with its revision and hash.
#[derive(Default)]
pub(crate) struct EqualState {
    first_seen: BTreeMap<u64, (ReplicaId, Revision, u64)>,
}

impl Invariant for EqualState {
    fn name(&self) -> &'static str {
        "equal-state"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive().filter(|replica| replica.applied > 0) {
            let (index, revision, hash) = (replica.applied, replica.revision, replica.state_hash);
            let (first_replica, first_revision, first_hash) =
                *self.first_seen.entry(index).or_insert((replica.id, revision, hash));
            if (first_revision, first_hash) != (revision, hash) {
                violations.push(format!(
                    "after entry {index} {first_replica} has revision {first_revision}, hash {first_hash:016x}; \
                     {} has {revision}, {hash:016x}",
                    replica.id
                ));
            }
        }
    }
}
