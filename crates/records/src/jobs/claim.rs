//! Lets a node claim a job that is placed on it, by putting `/job-owner/<job>` under its lease. The key's create
//! revision is the epoch, which fences all other owners.

use meta_client::Stored;
use meta_types::{LeaseId, Revision};

use super::capable::is_capable;
use super::keep::is_kept;
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, NodeDrainKey, NodeKey};
use crate::names::JobId;
use crate::nodes;
use crate::plan::{Plan, Steps};
use crate::record::{Job, JobOwner, NodeRef};
use crate::refusal::{Class, Rejection};
use crate::view::View;

/// Returns the jobs that are placed on `me` and have no owner, oldest first. Scope: [`crate::Scope::jobs`].
pub fn claimable(view: &View, me: &NodeRef) -> Result<Vec<(JobId, Stored<Job>)>, Rejection> {
    let mut jobs = super::ownerless(view)?;
    jobs.retain(|(_, job)| is_placed_on(job, me));
    Ok(jobs)
}

/// True if `me` may try to claim the job: it is placed there and has not ended.
pub fn is_claimable(job: &Job, me: &NodeRef) -> bool {
    !job.state.is_terminal() && is_placed_on(job, me)
}

/// Claims a job and returns the epoch. A node that is draining or stopping claims nothing.
///
/// A node must claim one job at a time, so that it does not allocate a slot twice. Unclaimed placements take no slots
/// here, so two jobs that were placed on the same slot do not block each other. Scope: [`crate::Scope::claim`].
pub fn claim(view: &View, job: &JobId, me: &NodeRef, lease: LeaseId) -> Result<Plan<Revision>, Rejection> {
    claim_beside(view, job, me, lease, used_slots(view, me)?)
}

/// Like [`claim`], for a node that counts the slots of its other jobs itself, so that the claim reads no record of
/// another job or node. Scope: [`crate::Scope::claim_on`].
pub fn claim_beside(
    view: &View,
    job: &JobId,
    me: &NodeRef,
    lease: LeaseId,
    used_slots: u32,
) -> Result<Plan<Revision>, Rejection> {
    let key = JobKey::new(job);
    let owner_key = JobOwnerKey::new(job);
    if let Some(owner) = view.get(&owner_key)? {
        if owner.node == me.node && owner.incarnation == me.incarnation {
            return Ok(Plan::already(owner.create_revision));
        }
        return Err(Rejection::fenced(format!("job {job} is owned by node {}", owner.node)));
    }
    let found = view.get(&key)?.ok_or_else(|| Rejection::not_found(format!("there is no job {job}")))?;
    if found.state.is_terminal() {
        return Err(Rejection::wrong_state(format!("job {job} is {}", found.state.as_str())));
    }
    nodes::check_alive(view, me)?;
    if !is_placed_on(&found, me) {
        return Err(Rejection::fenced(format!("job {job} is not placed on node {}", me.node)));
    }
    let required = found.requirements();
    if !required.is_empty() && !is_capable(view, me, &required) {
        let text = format!("job {job} requires the capabilities {required}; node {} lacks some", me.node);
        return Err(Rejection::new(Class::NotYet, text));
    }
    let drain = NodeDrainKey::new(&me.node);
    if nodes::is_leaving(view, me)? || nodes::is_draining(view, &me.node)? {
        return Err(Rejection::new(Class::NotYet, format!("node {} takes no new jobs", me.node)));
    }
    let cancel = JobCancelKey::new(job);
    if view.get(&cancel)?.is_some() {
        return Err(Rejection::wrong_state(format!("job {job} is being cancelled")));
    }
    let node = view.get(&NodeKey::new(&me.node))?;
    let free = node.as_ref().map_or(0, |node| i64::from(node.slots)) - i64::from(used_slots);
    let needed = found.spec.slots();
    if needed > 0 && free < i64::from(needed) {
        return Err(Rejection::new(
            Class::NotYet,
            format!("job {job} needs {needed} slots, but this node has {} free", free.max(0)),
        ));
    }
    let record = JobOwner {
        node: me.node.clone(),
        incarnation: me.incarnation,
        slots: needed,
        work_dir: node.and_then(|node| node.value.work_dir),
        extra: Default::default(),
    };
    Ok(Steps::new()
        .absent(&owner_key)
        .absent(&cancel)
        .absent(&drain)
        .unchanged(&key, &found)
        .stands(&NodeKey::new(&me.node), me.incarnation)
        .put_leased(&owner_key, &record, lease)
        .answer_at(|epoch| epoch))
}

/// Returns the slots that a node's jobs take, including the kept jobs of an earlier incarnation. Scope: the owner keys.
pub fn used_slots(view: &View, me: &NodeRef) -> Result<u32, Rejection> {
    let owners = view.all::<JobOwnerKey>()?.into_iter().map(|(_, owner)| owner);
    let own = owners
        .filter(|owner| owner.node == me.node && (owner.incarnation == me.incarnation || is_kept(owner)));
    Ok(own.fold(0, |sum: u32, owner| sum.saturating_add(owner.slots)))
}

/// True if the job is placed on this incarnation of the node.
pub(super) fn is_placed_on(job: &Job, me: &NodeRef) -> bool {
    job.placed.as_ref().is_some_and(|placed| placed.node == me.node && placed.incarnation == me.incarnation)
}
