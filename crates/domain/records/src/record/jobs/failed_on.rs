//! Remembers the nodes on which a job has just failed, so that its next start prefers another.
//!
//! A node that fails its jobs keeps its slots free, and so would get every restart. The list is only a preference, and
//! only of this job or deployment, so a faulty program closes no node.

use serde::{Deserialize, Serialize};

use crate::record::{Job, NodeRef, keep_last};

/// An attempt that fails within this time may have failed because of its node.
pub const QUICK_FAILURE_MS: u64 = 30_000;
const MAX_NODES: usize = 8;

/// The nodes of a series of quick failures, the latest last. A node that has registered again is not among them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedOn(Vec<NodeRef>);

impl FailedOn {
    /// Returns the job's list, with the node of its last attempt.
    pub(crate) fn after(job: &Job) -> Self {
        let Self(mut nodes) = job.failed_on.clone();
        if let Some(last) = job.attempts.last() {
            nodes.retain(|node| *node != last.owner);
            nodes.push(last.owner.clone());
        }
        keep_last(&mut nodes, MAX_NODES);
        Self(nodes)
    }

    /// Returns the sets of nodes to avoid, in the order in which placement tries them. Each omits one more of the oldest
    /// failures, so a job that fails everywhere takes the nodes in turn. The last set is empty.
    pub(crate) fn to_avoid(&self) -> impl Iterator<Item = &[NodeRef]> {
        (0..=self.0.len()).map(|oldest| &self.0[oldest..])
    }
}
