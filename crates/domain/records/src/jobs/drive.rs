//! Plans a dispatcher's next step for a job without an owner: ends it if it was cancelled, is out of time or may not
//! start again, and otherwise places it on a node.
//!
//! Placement is only a hint and the claim decides, so several dispatchers can safely place concurrently.

use kv_client::Stored;
use kv_types::LeaseId;

use super::claim::is_placed_on;
use super::placement::{Fleet, Shape};
use super::{Ending, terminate, time_limit_exit};
use crate::history;
use crate::keys::{DeadTaskManagerKey, JobCancelKey, JobKey, JobOwnerKey, NodeKey};
use crate::names::JobId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{ExitClass, IndexEntry, Job, JobKind, JobState, NodeRef, Placed, WaitReason};
use crate::rejection::Rejection;
use crate::time::Now;
use crate::view::View;

/// A request to plan the next step for a job without an owner.
#[derive(Debug, Clone)]
pub struct Drive {
    /// The job to place or end.
    pub job: JobId,
    /// How long the caller has seen the job unchanged and without an owner. It is compared with the restart delay.
    pub waited_ms: u64,
    /// A node that did not claim the job in time. The job is placed elsewhere if possible.
    pub give_up_on: Option<NodeRef>,
    /// The retention lease for the job's record, if this step ends the job. 0 keeps the record forever.
    pub retention: LeaseId,
    /// The wall-clock time, for the job's time limit and for display.
    pub now_ms: u64,
}

/// The result of [`drive()`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Driven {
    /// There is nothing to do: the job has an owner, has ended or does not exist.
    Settled,
    /// This step ended the job in the given state.
    Ended(JobState),
    /// The job is placed on this node, which may claim it.
    Placed(NodeRef),
    /// The job's restart delay has not elapsed.
    Pausing,
    /// No node can take the job now, for the given reason.
    Waiting(String),
}

/// A planned step that is not yet committed.
#[derive(Debug)]
pub struct Step {
    /// The result once `writes` are committed.
    pub driven: Driven,
    /// The required writes. Empty if the records are already up to date.
    pub writes: TxnBuilder,
}

impl Step {
    fn already(driven: Driven) -> Self {
        Self { driven, writes: TxnBuilder::new() }
    }
}

/// Returns the active jobs without an owner, oldest first. Scope: [`crate::Scope::jobs`].
pub fn ownerless(view: &View) -> Result<Vec<(JobId, Stored<Job>)>, Rejection> {
    let mut found = Vec::new();
    for (key, job) in view.all::<JobKey>()? {
        if !job.state.is_terminal() && view.get(&JobOwnerKey::new(&key.job))?.is_none() {
            found.push((key.job, job));
        }
    }
    found.sort_by_key(|(_, job)| job.create_revision);
    Ok(found)
}

/// Places or ends a job as if no other waited. It applies no quota and passes no secrets, which the
/// [`super::Scheduler`] does. Scope: [`crate::Scope::jobs`].
pub fn drive(view: &View, request: &Drive) -> Result<Plan<Driven>, Rejection> {
    let jobs = view.all::<JobKey>()?;
    let others = jobs.iter().filter(|(key, _)| key.job != request.job);
    let mut fleet = Fleet::of(view, others.map(|(key, job)| (&key.job, &job.value)))?;
    let Step { driven, writes } = drive_on(view, &mut fleet, request, request.now_ms.into())?;
    Ok(writes.returning(driven))
}

/// Like [`drive()`], on a fleet that does not count the job itself.
pub(crate) fn drive_on(view: &View, fleet: &mut Fleet, request: &Drive, now: Now) -> Result<Step, Rejection> {
    let key = JobKey::new(&request.job);
    let owner = JobOwnerKey::new(&request.job);
    let Some(found) = view.get(&key)? else { return Ok(Step::already(Driven::Settled)) };
    if found.state.is_terminal() || view.get(&owner)?.is_some() {
        return Ok(Step::already(Driven::Settled));
    }
    let txn = TxnBuilder::new().if_absent(&owner);
    let cancel_key = JobCancelKey::new(&request.job);
    if let Some(intent) = view.get(&cancel_key)? {
        let end = Ending::canceled(&intent.reason, request.retention, request.now_ms);
        let writes = terminate(txn, &request.job, &found, end);
        return Ok(Step { driven: Driven::Ended(JobState::Canceled), writes });
    }
    let is_late = is_out_of_time(&found, now);
    if is_late || !found.may_start() {
        let lost = owner_lost(&found, request);
        let end = if is_late { Ending { exit: time_limit_exit(&found), ..lost } } else { lost };
        let writes = terminate(txn, &request.job, &found, end);
        return Ok(Step { driven: Driven::Ended(JobState::Failed), writes });
    }
    if found.pause_ms.is_some_and(|pause_ms| request.waited_ms < pause_ms) {
        return Ok(Step::already(Driven::Pausing));
    }
    let shape = Shape::of(&found);
    if let Some(node) =
        fleet.placed_on(&found, &shape).filter(|it| request.give_up_on.as_ref() != Some(&it.id))
    {
        return Ok(Step::already(Driven::Placed(node.id.clone())));
    }
    let last_resort: Vec<NodeRef> = found.unfit.iter().chain(&request.give_up_on).cloned().collect();
    Ok(match fleet.choose(&shape, &request.job, &last_resort, |_| true) {
        Some(chosen) => place_step(&request.job, &found, fleet[chosen].id.clone(), request.now_ms),
        None => wait_step(&request.job, &found, fleet.explain(&shape), request.now_ms),
    })
}

/// True if a dispatcher is to end a job without an owner for its time limit. A job that a Flink cluster may have gets
/// an owner, which cancels it there.
pub(super) fn is_out_of_time(job: &Job, now: Now) -> bool {
    job.kind != JobKind::SessionJob && job.time_limit(now).is_some_and(|end| end.has_passed(now))
}

/// Fails a job that lost its owner after main() had started, and that may not start again.
fn owner_lost(found: &Job, request: &Drive) -> Ending {
    let on = found.attempts.last().map_or_else(String::new, |attempt| format!(" {}", attempt.owner.node));
    let text = match found.waiting.as_deref().filter(|_| found.ended_cleanly()) {
        Some(reason) => {
            format!("main() was stopped: {reason}; restart-strategy none starts main() at most once")
        }
        None => format!(
            "the node{on} that ran main() was lost; restart-strategy none starts main() at most once, and its \
             outcome is unknown"
        ),
    };
    Ending::failed(ExitClass::OwnerLost, text, request.retention, request.now_ms)
}

/// Places a job on `node`.
pub(super) fn place_step(id: &JobId, found: &Stored<Job>, node: NodeRef, now_ms: u64) -> Step {
    // Rewriting the record would only conflict with a claim in flight.
    if is_placed_on(found, &node) {
        return Step::already(Driven::Placed(node));
    }
    let placed = Placed {
        node: node.node.clone(),
        incarnation: node.incarnation,
        at_ms: now_ms,
        extra: Default::default(),
    };
    let mut record = Job { placed: Some(placed), waiting: None, ..between_attempts(found) };
    // Only nodes that failed to start the job are left. Clear the list, so that each is tried again.
    if record.unfit.contains(&node) {
        record.unfit.clear();
    }
    let writes =
        rewrite(id, found, record, now_ms).if_created_at(&NodeKey::new(&node.node), node.incarnation);
    Step { driven: Driven::Placed(node), writes }
}

/// Takes a job off its node, if it is placed, and records why it waits.
pub(crate) fn wait_step(id: &JobId, found: &Stored<Job>, reason: WaitReason, now_ms: u64) -> Step {
    let record = Job { placed: None, waiting: Some(reason.clone()), ..between_attempts(found) };
    let writes = if record == found.value { TxnBuilder::new() } else { rewrite(id, found, record, now_ms) };
    Step { driven: Driven::Waiting(reason.to_string()), writes }
}

/// Returns the record of a job whose restart delay has passed.
fn between_attempts(found: &Job) -> Job {
    let state = if found.attempt > 0 && found.is_created() { JobState::Restarting } else { found.state };
    Job { pause_ms: None, state, ..found.clone() }
}

fn rewrite(id: &JobId, found: &Stored<Job>, mut record: Job, now_ms: u64) -> TxnBuilder {
    history::record(&found.value, &mut record, now_ms);
    let mut txn = TxnBuilder::new().if_absent(&JobOwnerKey::new(id)).if_absent(&JobCancelKey::new(id));
    // A job without an owner has no process (P5), so its JobManager need not wait for missed heartbeats.
    if found.kind.is_task_manager()
        && found.attempt > 0
        && let Some(own) = found.task_manager()
    {
        let key = DeadTaskManagerKey { application: own.application.clone(), number: own.number };
        txn = txn.put(&key, &IndexEntry::default());
    }
    txn.if_unchanged(&JobKey::new(id), found).put_job(id, Some(&found.value), &record)
}
