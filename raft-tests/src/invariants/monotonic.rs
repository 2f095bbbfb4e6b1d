//! Monotonicity: a replica's term, indexes, revision and lease time (the replicated clock that expires leases) never
//! decrease, with these exceptions. A checkpoint is a Raft snapshot.
//!
//! | value | may decrease |
//! |---|---|
//! | term | never, because a replica persists its term before it sends it |
//! | purged (the last index dropped from the log's start) | if fault injection damaged the log |
//! | committed, applied, revision, lease time | at a restart: they are rebuilt from a checkpoint and the log |
//! | checkpoint | at a restart: the replica falls back to the previous checkpoint if the newest is damaged |
//!
//! Source: the Raft paper, figure 2, where currentTerm is persistent, and commitIndex and lastApplied are volatile. For
//! the revision, etcd's "KV API guarantees".

use super::step::{Invariant, Step};

pub(crate) struct Monotonic;

impl Invariant for Monotonic {
    fn name(&self) -> &'static str {
        "monotonic"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive() {
            let mut check_monotonic = |name: &str, before: u64, after: u64| {
                if after < before {
                    violations.push(format!("{}: {name} decreased from {before} to {after}", replica.id));
                }
            };
            if let Some(before) = step.before.get(&replica.id) {
                check_monotonic("term", before.term, replica.term);
                if before.damage_count == replica.damage_count {
                    check_monotonic("purged", before.purged, replica.purged);
                }
            }
            if let Some(before) = step.before_unless_restarted(replica) {
                check_monotonic("committed", before.committed, replica.committed);
                check_monotonic("applied", before.applied, replica.applied);
                check_monotonic("checkpoint", before.checkpoint, replica.checkpoint);
                check_monotonic("revision", before.revision.unsigned_abs(), replica.revision.unsigned_abs());
                check_monotonic("lease time", before.lease_time_ms, replica.lease_time_ms);
            }
        }
    }
}
