//! Says why a job waits whose node is not registered.

use std::fmt;

use crate::keys::{JobOwnerKey, NodeKey};
use crate::names::JobId;
use crate::nodes;
use crate::record::{Fence, Job, JobState, WaitReason, Witness};
use crate::rejection::Rejection;
use crate::view::View;

/// A job that has a fence, and whose work directory has no registered process. It displays as the job's wait reason.
#[derive(Debug)]
pub struct Orphan {
    node: String,
    fence: Fence,
    has_witness: bool,
    /// True if a process on another work directory has the node's name.
    is_replaced: bool,
}

impl Orphan {
    /// Returns `None` for any other job. Scope: the job's owner and the nodes.
    pub fn of(view: &View, job: &JobId) -> Result<Option<Self>, Rejection> {
        let key = JobOwnerKey::new(job);
        let Some(owner) = view.readable(&key)? else { return Ok(None) };
        let Some(fence) = owner.fence.clone() else { return Ok(None) };
        let registered = view.readable(&NodeKey::new(&owner.node))?;
        if registered.as_ref().is_some_and(|node| node.work_dir == owner.work_dir) {
            return Ok(None);
        }
        let live = nodes::live(view)?;
        let is_live =
            |witness: &Witness| live.iter().any(|(_, node)| node.witness_id.as_deref() == Some(&witness.id));
        let has_witness = fence.witnesses.iter().any(is_live);
        Ok(Some(Self { node: owner.value.node, fence, has_witness, is_replaced: registered.is_some() }))
    }

    /// Returns a stranded job as it is shown: restarting, with its wait reason. Returns `None` for any other job.
    pub fn as_waiting(view: &View, id: &JobId, job: &Job, now_ms: Option<u64>) -> Option<Job> {
        let orphan = Self::of(view, id).ok()?.filter(|orphan| orphan.fence.moves_at_ms.is_some())?;
        let state = if job.state == JobState::Running { JobState::Restarting } else { job.state };
        Some(Job { state, waiting: Some(WaitReason::other(orphan.describe(now_ms))), ..job.clone() })
    }

    /// True if no registered dispatcher may evict the job before the outage timeout.
    pub fn is_stranded(&self) -> bool {
        !self.has_witness
    }

    /// Returns the wait reason. With `now_ms`, it has the time that is left.
    pub fn describe(&self, now_ms: Option<u64>) -> String {
        let Self { node, fence, has_witness, is_replaced } = self;
        let cause = match is_replaced {
            true => format!(
                "node {node} has a new or copied work-dir, and the job may still be running on the old one"
            ),
            false => format!("node {node} is not registered, and may still be running the job"),
        };
        if *has_witness {
            return format!(
                "{cause}; the job moves if its lease is not renewed for {} s",
                fence.ttl_ms / 1000
            );
        }
        let when = match fence.moves_at_ms.zip(now_ms) {
            Some((at_ms, now_ms)) => format!("in {} min", at_ms.saturating_sub(now_ms).div_ceil(60_000)),
            None => format!("after {} s", fence.outage_ms / 1000),
        };
        format!(
            "moves {when} (node.outage-timeout): {cause}; the dispatchers that could tell have left too; if you are \
             certain that its processes are gone, run metactl node declare-dead {node}"
        )
    }
}

impl fmt::Display for Orphan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.describe(None))
    }
}
