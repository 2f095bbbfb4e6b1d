//! Initial revision: as in etcd, an empty store is at revision 1, so no replica is ever below it.
//!
//! Gaps between revisions are found by `sim::verdict`, which compares the observed revisions with a replay of the log.

use kv_types::Revision;

use super::step::{Invariant, Step};

const INITIAL_REVISION: Revision = 1;

pub(crate) struct Revisions;

impl Invariant for Revisions {
    fn name(&self) -> &'static str {
        "revisions"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive().filter(|replica| replica.revision < INITIAL_REVISION) {
            violations.push(format!("{} is at revision {}", replica.id, replica.revision));
        }
    }
}
