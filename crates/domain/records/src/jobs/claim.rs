//! Lets a node claim a job that is placed on it, by putting `/job-owner/<job>` under its lease. The key's create
//! revision is the epoch, which fences all other owners.

use kv_types::{LeaseId, Revision};

use super::placement::{LiveNode, Shape};
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, NodeDrainKey, NodeKey};
use crate::names::JobId;
use crate::nodes;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Job, JobOwner, NodeRef, Resources};
use crate::rejection::{Class, Rejection};
use crate::view::View;

/// True if `me` may try to claim the job: it is placed there and has not ended.
pub fn is_claimable(job: &Job, me: &NodeRef) -> bool {
    !job.state.is_terminal() && is_placed_on(job, me)
}

/// Claims a job and returns the epoch. A node that is draining or stopping claims nothing.
///
/// A node must claim one job at a time, so that it does not allocate its capacity twice. Unclaimed placements take none
/// here, so two jobs that were placed on the same slot do not block each other. `taken` is what the node's other jobs take.
/// The node counts that itself, so that the claim reads no record of another job or node. Scope: [`crate::Scope::claim`].
pub fn claim(
    view: &View,
    job: &JobId,
    me: &NodeRef,
    lease: LeaseId,
    taken: Resources,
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
    let node = nodes::registration(view, me)?;
    if !is_placed_on(&found, me) {
        return Err(Rejection::fenced(format!("job {job} is not placed on node {}", me.node)));
    }
    let (shape, live_node) = (Shape::of(&found), LiveNode::new(me.clone(), &node, false));
    if !live_node.capabilities.covers(&shape.capabilities) {
        let text = format!(
            "job {job} requires the capabilities {}; node {} lacks some",
            shape.capabilities, me.node
        );
        return Err(Rejection::new(Class::NotYet, text));
    }
    // The fault may be newer than the placement. A dispatcher moves a job that is not claimed.
    if let Some(fault) = live_node.fault_for(&shape) {
        return Err(Rejection::not_yet(fault));
    }
    let drain = NodeDrainKey::new(&me.node);
    if nodes::is_leaving(view, me)? || nodes::is_draining(view, &me.node)? {
        return Err(Rejection::new(Class::NotYet, format!("node {} takes no new jobs", me.node)));
    }
    let cancel = JobCancelKey::new(job);
    if view.get(&cancel)?.is_some() {
        return Err(Rejection::wrong_state(format!("job {job} is being cancelled")));
    }
    let free = live_node.capacity.minus(taken);
    if !shape.demand.fits_in(free) {
        return Err(Rejection::not_yet(format!(
            "job {job} needs {}, but this node has {free} free",
            shape.demand
        )));
    }
    if !live_node.has_labels(&shape) || !live_node.allows_memory(&shape) {
        return Err(Rejection::not_yet(format!(
            "node {} lacks a label of job {job}, or limits its memory",
            me.node
        )));
    }
    let record = JobOwner::new(me.node.clone(), me.incarnation, node.value.work_dir, &found);
    Ok(TxnBuilder::new()
        .if_absent(&owner_key)
        .if_absent(&cancel)
        .if_absent(&drain)
        .if_unchanged(&key, &found)
        .if_created_at(&NodeKey::new(&me.node), me.incarnation)
        .put_leased(&owner_key, &record, lease)
        .returning_with_revision(|epoch| epoch))
}

/// True if the job is placed on this incarnation of the node.
pub(super) fn is_placed_on(job: &Job, me: &NodeRef) -> bool {
    job.placed.as_ref().is_some_and(|placed| placed.node == me.node && placed.incarnation == me.incarnation)
}
