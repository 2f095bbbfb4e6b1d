//! Plans the writes of a rescale. The scope of each is the job ([`crate::Scope::and_job`]).

use kv_types::Revision;

use super::graph::slots;
use super::proposal::Proposal;
use crate::applications;
use crate::jobs::{Restart, update};
use crate::keys::JobKey;
use crate::names::JobId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Job, JobScaling, JobState, RescaleRequest, ScalingDecision, keep_last};
use crate::rejection::Rejection;
use crate::view::View;

/// The job's record is rewritten often, so it keeps only what its deployment may not have copied yet.
const DECISIONS_IN_JOB: usize = 3;

/// Returns why Flink must not restart the job's tasks now (P9).
pub fn obstacle(job: &Job) -> Option<String> {
    let snapshots = &job.snapshots;
    if snapshots.interval_ms.is_none() || job.state == JobState::Cancelling || snapshots.stopped {
        Some("the job is starting or stopping".to_owned())
    } else if job.tracking.backend.as_ref().is_some_and(|backend| backend.is_batch) {
        Some("it is a batch job".to_owned())
    } else if snapshots.pending().is_some() {
        Some("a savepoint is in progress".to_owned())
    } else {
        job.forbids(Restart::Move).map(|reason| format!("the job {reason}"))
    }
}

/// Stores a user's request, which replaces an earlier one that has no decision yet.
pub fn request_rescale(view: &View, id: &JobId, request: &RescaleRequest) -> Result<Plan<()>, Rejection> {
    let job = view.get(&JobKey::new(id))?.filter(|job| !job.state.is_terminal());
    let job = job.ok_or_else(|| Rejection::wrong_state(format!("job {id} has ended")))?;
    let rejection = |reason: &str| Err(Rejection::wrong_state(format!("cannot rescale job {id}: {reason}")));
    if let Some(reason) = obstacle(&job) {
        return rejection(&reason);
    } else if job.is_application() && !job.spec.has_adaptive_scheduler() {
        return rejection("set jobmanager.scheduler to adaptive in its run, or change the run's parallelism");
    }
    job.application().iter().try_for_each(|it| applications::check_count(it, request.parallelism))?;
    let mut record = job.value.clone();
    record.scaling.request = Some(request.clone());
    let txn = TxnBuilder::new().if_unchanged(&JobKey::new(id), &job).put_job(id, Some(&job.value), &record);
    Ok(txn.wake_node(id, &job).returning(()))
}

/// Records what the job's owner has observed.
pub fn update_scaling(
    view: &View,
    id: &JobId,
    epoch: Revision,
    change: impl FnOnce(&mut JobScaling),
) -> Result<Plan<()>, Rejection> {
    update(view, id, epoch, 0, |job| {
        let mut scaling = job.scaling.clone();
        change(&mut scaling);
        job.scaling = scaling;
    })
}

/// Asks the dispatchers for the TaskManagers of this many slots. 0 withdraws the request.
pub fn request_slots(view: &View, id: &JobId, epoch: Revision, slots: u32) -> Result<Plan<()>, Rejection> {
    update_scaling(view, id, epoch, |scaling| {
        if std::mem::replace(&mut scaling.requested_slots, slots) != slots {
            scaling.shortage = None;
        }
    })
}

/// What the owner has decided for a proposal.
#[derive(Debug, Clone)]
pub struct Decision {
    /// The part of the proposal for which there are slots.
    pub granted: Proposal,
    /// Why that is not all of it.
    pub shortage: Option<String>,
    /// The user's request that it settles.
    pub request: Option<RescaleRequest>,
    /// The number of the last decision that the owner knew, so that a retry makes no second one.
    pub follows: u32,
    /// The wall-clock time.
    pub now_ms: u64,
}

/// Stores the parallelism to which the owner then brings the job, unless that would lose state (P9) or is no longer wanted.
pub fn decide(view: &View, id: &JobId, epoch: Revision, decision: &Decision) -> Result<Plan<()>, Rejection> {
    let Decision { granted, shortage, request, follows, now_ms } = decision;
    update(view, id, epoch, 0, |job| {
        let (mut scaling, is_rescale) = (job.scaling.clone(), granted.changes().next().is_some());
        let is_wanted = scaling.request == *request && (request.is_some() || scaling.applies());
        if !is_wanted || scaling.status.last_number() != *follows || (is_rescale && obstacle(job).is_some()) {
            return;
        }
        scaling.status.parallelism.extend(granted.changes().map(|(vertex, to)| (vertex.id.clone(), to)));
        granted.note_baselines(&mut scaling.baselines, *now_ms);
        let (status, limit) = (&mut scaling.status, shortage.as_ref().or(granted.limit.as_ref()));
        status.decisions.push(ScalingDecision {
            number: follows + 1,
            at: *now_ms,
            slots_before: slots(&granted.vertices, &granted.before()),
            slots: granted.slots(),
            reason: limit.map_or_else(|| granted.reason(), |limit| format!("{}; {limit}", granted.reason())),
            is_partial: limit.is_some(),
            extra: Default::default(),
        });
        keep_last(&mut status.decisions, DECISIONS_IN_JOB);
        if is_rescale {
            status.slots = granted.slots();
            status.rescales += 1;
            status.is_rescaling = true;
            status.advice = None;
        }
        scaling.request = None;
        job.scaling = scaling;
    })
}

/// Lowers an application to this many slots. Of its surplus TaskManagers, only those in `spare` leave its list, after
/// which a dispatcher cancels them.
pub fn release(
    view: &View,
    id: &JobId,
    epoch: Revision,
    slots: u32,
    spare: &[u32],
) -> Result<Plan<()>, Rejection> {
    update(view, id, epoch, 0, |job| {
        // A generation with another parallelism may have been applied since the owner looked.
        let Some(mut application) =
            job.application().filter(|it| it.running_parallelism == job.spec.parallelism).cloned()
        else {
            return;
        };
        let least = if job.scaling.status.parallelism.is_empty() { application.graph_slots } else { 0 };
        application.slots = slots.max(least).min(application.slots_for(job.spec.parallelism));
        let wanted = job.wanted_task_managers(&application);
        let surplus = application.task_managers.len().saturating_sub(wanted);
        let leaving = application.task_managers.iter().rev().filter(|number| spare.contains(number));
        let leaving: Vec<u32> = leaving.take(surplus).copied().collect();
        application.retain_task_managers(|number| !leaving.contains(&number));
        job.update_application(application);
    })
}
