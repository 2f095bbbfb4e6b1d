//! Adapts the released functions of [`crate::jobs`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use meta_client::Stored;
use meta_types::{LeaseId, Revision};

use crate::jobs::{
    Drive, Fleet, NodeSlots, Release, Server, Step, claim_within, drive_on, lost_package, release_job,
    report_health_at, say_waiting_at, taken, wait_step,
};
use crate::keys::JobKey;
use crate::nodes::registration;
use crate::record::{Capabilities, Job, NodeRef, Resources, Snapshots};
use crate::{JobId, Plan, Rejection, View};

#[deprecated(note = "use `report_health_at`")]
pub fn report_health(
    view: &View,
    job: &JobId,
    epoch: Revision,
    is_restarting: bool,
    waiting: Option<&str>,
) -> Result<Plan<()>, Rejection> {
    report_health_at(view, job, epoch, is_restarting, waiting, 0)
}

#[deprecated(note = "use `say_waiting_at`")]
pub fn say_waiting(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: Option<&str>,
) -> Result<Plan<()>, Rejection> {
    say_waiting_at(view, job, epoch, reason, 0)
}

#[deprecated(note = "use `release_job`")]
pub fn release(view: &View, job: &JobId, epoch: Revision, reason: &str) -> Result<Plan<()>, Rejection> {
    release_job(view, Release::new(job, epoch, reason, 0))
}

#[deprecated(note = "use `release_job`")]
pub fn release_at(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: &str,
    now_ms: u64,
) -> Result<Plan<()>, Rejection> {
    release_job(view, Release::new(job, epoch, reason, now_ms))
}

#[deprecated(note = "use `release_job`")]
pub fn release_unstarted(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: &str,
    pause_ms: Option<u64>,
) -> Result<Plan<()>, Rejection> {
    release_job(view, Release::new(job, epoch, reason, 0).unstarted(pause_ms))
}

#[deprecated(note = "use `release_job`")]
pub fn release_unstarted_at(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: &str,
    pause_ms: Option<u64>,
    now_ms: u64,
) -> Result<Plan<()>, Rejection> {
    release_job(view, Release::new(job, epoch, reason, now_ms).unstarted(pause_ms))
}

#[deprecated(note = "use `claim_within`")]
pub fn claim_beside(
    view: &View,
    job: &JobId,
    me: &NodeRef,
    lease: LeaseId,
    used_slots: u32,
) -> Result<Plan<Revision>, Rejection> {
    claim_within(view, job, me, lease, Resources::new(used_slots.into(), 0, 0))
}

#[deprecated(note = "use `taken`")]
pub fn used_slots(view: &View, me: &NodeRef) -> Result<u32, Rejection> {
    Ok(u32::try_from(taken(view, me)?.slots).unwrap_or(u32::MAX))
}

#[deprecated(note = "use `Scheduler`")]
pub fn drive_among(
    view: &View,
    slots: &BTreeMap<NodeRef, NodeSlots>,
    request: &Drive,
) -> Result<Step, Rejection> {
    let job = view.get(&JobKey::new(&request.job))?;
    let server = |(id, slots): (&NodeRef, &NodeSlots)| {
        let mut server = match registration(view, id) {
            Ok(node) => Server::new(id.clone(), &node, slots.closed),
            Err(_) => Server { id: id.clone(), is_closed: slots.closed, ..Server::default() },
        };
        let own =
            job.as_ref().filter(|job| crate::jobs::is_claimable(job, id)).map_or(0, |job| job.spec.slots());
        server.used.slots = u64::try_from(i64::from(slots.slots) - slots.free - i64::from(own)).unwrap_or(0);
        (server.capacity.slots, server.has_flink) = (slots.slots.into(), slots.has_flink);
        server
    };
    drive_on(view, &mut Fleet::new(slots.iter().map(server).collect()), request, request.now_ms.into())
}

#[deprecated(note = "use `Scheduler`")]
pub fn capable_nodes<'a>(
    view: &View,
    slots: &'a BTreeMap<NodeRef, NodeSlots>,
    required: &Capabilities,
) -> Cow<'a, BTreeMap<NodeRef, NodeSlots>> {
    if required.is_empty() {
        return Cow::Borrowed(slots);
    }
    let mut capable = slots.clone();
    capable.retain(|id, _| registration(view, id).is_ok_and(|node| node.capabilities().covers(required)));
    Cow::Owned(capable)
}

#[deprecated(note = "use `Scheduler`")]
pub fn wait_for_lost_package(
    view: &View,
    id: &JobId,
    found: &Stored<Job>,
    now_ms: u64,
) -> Result<Option<Step>, Rejection> {
    Ok(lost_package(view, found)?.map(|reason| wait_step(id, found, reason, now_ms)))
}

#[deprecated(note = "a job's owner records its observations itself")]
pub fn update_snapshots(
    view: &View,
    job: &JobId,
    epoch: Revision,
    change: impl FnOnce(&mut Snapshots),
) -> Result<Plan<Snapshots>, Rejection> {
    let mut snapshots = Snapshots::default();
    let plan = crate::jobs::update(view, job, epoch, 0, |record| {
        snapshots = record.snapshots();
        change(&mut snapshots);
        record.set_snapshots(snapshots.clone());
    })?;
    Ok(plan.map(|()| snapshots))
}
