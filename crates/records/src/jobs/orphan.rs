//! Says why a job waits whose node is not registered.

use std::fmt;

use meta_client::TypedKey as _;

use crate::keys::{JobOwnerKey, NodeKey};
use crate::names::JobId;
use crate::nodes;
use crate::record::{Fence, Witness};
use crate::refusal::Rejection;
use crate::view::View;

/// A job that has a fence, and whose work directory has no registered process. It displays as the job's wait reason.
#[derive(Debug)]
pub struct Orphan {
    key: JobOwnerKey,
    node: String,
    fence: Fence,
    has_witness: bool,
}

impl Orphan {
    /// Returns `None` for any other job. Scope: the job's owner and the nodes.
    pub fn of(view: &View, job: &JobId) -> Result<Option<Self>, Rejection> {
        let key = JobOwnerKey::new(job);
        let Some(owner) = view.readable(&key)? else { return Ok(None) };
        let Some(fence) = owner.fence() else { return Ok(None) };
        if view.readable(&NodeKey::new(&owner.node))?.is_some_and(|node| node.work_dir == owner.work_dir) {
            return Ok(None);
        }
        let live = nodes::live(view)?;
        let is_live = |witness: &Witness| live.iter().any(|(_, node)| node.witness_id() == Some(&witness.id));
        let has_witness = fence.witnesses.iter().any(is_live);
        Ok(Some(Self { key, node: owner.value.node, fence, has_witness }))
    }

    /// True if no registered dispatcher may evict the job before the outage timeout.
    pub fn is_stranded(&self) -> bool {
        !self.has_witness
    }
}

impl fmt::Display for Orphan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, node, fence, has_witness } = self;
        write!(out, "waiting for node {node}, whose process has left and may still be running the job; ")?;
        if *has_witness {
            return write!(out, "unless it returns, the job moves within {} s", fence.ttl_ms * 2 / 1000);
        }
        write!(
            out,
            "the dispatchers that it knew have left too, so the job moves after {} s (node.outage-timeout); if you \
             are certain that its processes are gone, run metactl del {}",
            fence.outage_ms / 1000,
            key.encode()
        )
    }
}
