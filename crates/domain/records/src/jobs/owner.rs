//! Plans the writes of a job's owner. Each has the epoch as a precondition, so the store rejects a former owner.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::Stored;
use kv_types::Revision;

use super::Ending;
use super::terminal::terminate_as_owner;
use crate::history;
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, UseKey};
use crate::names::JobId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{
    Attempt, FailedOn, Job, JobKind, JobOwner, JobState, NodeRef, OnLostStore, Usage, WaitReason,
};
use crate::rejection::{Class, Rejection};
use crate::time::Now;
use crate::view::View;

/// Records a new attempt and returns its number. An epoch has at most one attempt. The owner must not start main()
/// before this has committed.
///
/// The job must hold a use of each package on the owner's node ([`crate::packages::begin_use`], with the job id as the
/// holder). Those uses are preconditions, so the attempt starts only on packages that are READY or pinned.
/// Scope: [`crate::Scope::start`].
pub fn start_attempt(
    view: &View,
    job: &JobId,
    epoch: Revision,
    now: impl Into<Now>,
) -> Result<Plan<u32>, Rejection> {
    begin(view, job, epoch, now.into(), |_| ())
}

/// Like [`start_attempt`], before the job is submitted to a Flink cluster, which runs main(). A later owner must
/// determine the outcome of this submission before it submits again. Scope: [`crate::Scope::start`].
pub fn submit(
    view: &View,
    job: &JobId,
    epoch: Revision,
    job_manager: Option<&str>,
    now: impl Into<Now>,
) -> Result<Plan<u32>, Rejection> {
    begin(view, job, epoch, now.into(), |attempt| attempt.job_manager = job_manager.map(Into::into))
}

/// Like [`start_attempt`], for a job that the Flink cluster already has. main() is not started again, so the node needs
/// none of the packages. Scope: the job ([`crate::Scope::and_job`]).
pub fn adopt(view: &View, job: &JobId, epoch: Revision, now: impl Into<Now>) -> Result<Plan<u32>, Rejection> {
    begin(view, job, epoch, now.into(), |attempt| attempt.not_started = true)
}

fn begin(
    view: &View,
    job: &JobId,
    epoch: Revision,
    now: Now,
    describe: impl FnOnce(&mut Attempt),
) -> Result<Plan<u32>, Rejection> {
    let owned = owned(view, job, epoch)?;
    if let Some(last) = owned.found.attempts.last()
        && last.epoch == epoch
    {
        return Ok(Plan::already(last.number));
    }
    let cancel = JobCancelKey::new(job);
    if view.get(&cancel)?.is_some() {
        return Err(being_cancelled(job));
    }
    if !owned.found.may_start() {
        return Err(Rejection::wrong_state(format!("job {job} may be started only once")));
    }
    let mut record = owned.found.value.clone();
    record.attempt += 1;
    record.waiting = None;
    record.unfit.clear();
    let owner = NodeRef::new(owned.owner.node.clone(), owned.owner.incarnation);
    let mut attempt =
        Attempt { number: record.attempt, owner, epoch, started_at_ms: now.date_ms, ..Attempt::default() };
    describe(&mut attempt);
    if record.kind == JobKind::SessionJob && !attempt.not_started {
        record.is_main_pending = true;
    }
    let txn = if attempt.not_started { owned.txn() } else { owned.packages_in_use(view, job)? };
    record.start_time_limit(now);
    record.attempts.push(attempt);
    let surplus = record.attempts.len().saturating_sub(Job::MAX_ATTEMPTS_KEPT);
    record.attempts.drain(..surplus);
    history::record(&owned.found.value, &mut record, now.date_ms);
    let number = record.attempt;
    // Detach a kept job's owner key from the lease, so that only a node that knows the attempt's outcome deletes it.
    // This needs a work directory id, without which a returning node cannot be recognized.
    let is_kept = record.spec.on_lost_store == OnLostStore::Keep && owned.owner.work_dir.is_some();
    let txn = txn.when(is_kept, |txn| txn.put(&owned.owner_key, &owned.owner.value));
    Ok(txn.if_absent(&cancel).put_job(job, Some(&owned.found.value), &record).returning(number))
}

/// Records that main() has created the job: it becomes RUNNING, and its run succeeds. Fails while a cancel request is
/// pending, so that a run is either deleted without a job or completed with one. Scope: the job
/// ([`crate::Scope::and_job`]).
pub fn created(view: &View, job: &JobId, epoch: Revision, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let owned = owned(view, job, epoch)?;
    if owned.found.is_created() && owned.found.state == JobState::Running {
        return Ok(Plan::already(()));
    }
    let cancel = JobCancelKey::new(job);
    if view.get(&cancel)?.is_some() {
        return Err(being_cancelled(job));
    }
    owned.started()?;
    let mut record = owned.found.value.clone();
    record.state = JobState::Running;
    record.created_at_ms = record.created_at_ms.or(Some(now_ms));
    Ok(owned.txn().if_absent(&cancel).put_job(job, Some(&owned.found.value), &record).returning(()))
}

/// Records what the owner is waiting for. `None` clears the reason. Scope: the job ([`crate::Scope::and_job`]).
pub fn say_waiting_at(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: Option<&WaitReason>,
    now_ms: u64,
) -> Result<Plan<()>, Rejection> {
    update(view, job, epoch, now_ms, |record| record.waiting = reason.cloned())
}

/// Records a warning for the run's report. Scope: the job ([`crate::Scope::and_job`]).
pub fn warn(
    view: &View,
    job: &JobId,
    epoch: Revision,
    text: &str,
    now_ms: u64,
) -> Result<Plan<()>, Rejection> {
    update(view, job, epoch, now_ms, |record| record.warning = Some(text.to_owned()))
}

/// Writes the change to an owned job and its history, unless it changes nothing.
pub(crate) fn update(
    view: &View,
    job: &JobId,
    epoch: Revision,
    now_ms: u64,
    change: impl FnOnce(&mut Job),
) -> Result<Plan<()>, Rejection> {
    let owned = owned(view, job, epoch)?;
    let mut record = owned.found.value.clone();
    change(&mut record);
    if record == owned.found.value {
        return Ok(Plan::already(()));
    }
    history::record(&owned.found.value, &mut record, now_ms);
    Ok(owned.txn().put_job(job, Some(&owned.found.value), &record).returning(()))
}

/// Records that the owner is stopping the job after a cancel request. Scope: the job ([`crate::Scope::and_job`]).
pub fn cancelling(view: &View, job: &JobId, epoch: Revision) -> Result<Plan<()>, Rejection> {
    let owned = owned(view, job, epoch)?;
    if owned.found.state == JobState::Cancelling {
        return Ok(Plan::already(()));
    }
    let mut record = owned.found.value.clone();
    record.state = JobState::Cancelling;
    Ok(owned.txn().put_job(job, Some(&owned.found.value), &record).returning(()))
}

/// Ends a job that has no process left. One transaction writes its state and exit, and deletes its pins, uses, owner
/// key and cancel request. `usage` is what the attempt of `epoch` has used. Scope: the job ([`crate::Scope::and_job`]).
pub fn ended(
    view: &View,
    job: &JobId,
    epoch: Revision,
    ending: &Ending,
    usage: Usage,
) -> Result<Plan<JobState>, Rejection> {
    if !ending.state.is_terminal() {
        return Err(Rejection::bad_request(format!("{} is not a terminal job state", ending.state.as_str())));
    }
    if let Some(found) = view.get(&JobKey::new(job))?
        && found.state.is_terminal()
        && found.attempts.last().is_some_and(|attempt| attempt.epoch == epoch)
    {
        return Ok(Plan::already(found.state));
    }
    let mut owned = owned(view, job, epoch)?;
    owned.found.value.note_usage(epoch, usage);
    let cancel_key = JobCancelKey::new(job);
    let cancel = view.get(&cancel_key)?;
    // A job that is cancelled before it is created does not count as created, regardless of how its process ended.
    let created = ending.created && (cancel.is_none() || owned.found.is_created());
    let state = if cancel.is_some() && !owned.found.is_created() { JobState::Canceled } else { ending.state };
    if state == JobState::Finished && !created && !owned.found.is_created() {
        return Err(Rejection::bad_request("a job that was not created cannot have FINISHED"));
    }
    let end = Ending { state, created, ..ending.clone() };
    let txn =
        TxnBuilder::new().if_created_at(&owned.owner_key, epoch).if_unchanged(&cancel_key, cancel.as_ref());
    let txn = owned.end_uses(txn, job);
    Ok(terminate_as_owner(txn, job, &owned.found, end).delete(&owned.owner_key).returning(state))
}

/// An owner's request to release its job.
#[derive(Debug, Clone, Copy)]
pub struct Release<'a> {
    job: &'a JobId,
    epoch: Revision,
    reason: &'a str,
    now_ms: u64,
    is_unstarted: bool,
    pause_ms: Option<u64>,
    usage: Usage,
}

impl<'a> Release<'a> {
    /// The job shows `reason` while it waits. `now_ms` is the wall-clock time for its history.
    pub fn new(job: &'a JobId, epoch: Revision, reason: &'a str, now_ms: u64) -> Self {
        Self { job, epoch, reason, now_ms, is_unstarted: false, pause_ms: None, usage: Usage::default() }
    }

    /// Also records what the attempt has used.
    pub fn using(self, usage: Usage) -> Self {
        Self { usage, ..self }
    }

    /// States that the owner is certain that it did not start main(). An attempt that it has recorded does not count
    /// against strategy `none`, and placement prefers other nodes from now on. The job is placed again after
    /// `pause_ms`; until then it takes no slots.
    pub fn unstarted(self, pause_ms: Option<u64>) -> Self {
        Self { is_unstarted: true, pause_ms, ..self }
    }
}

/// Releases a job that has no process left, so that another node can claim it, and ends its uses. The owner does this
/// at shutdown, for a drain, or if it cannot fetch a package. Scope: the job ([`crate::Scope::and_job`]).
pub fn release_job(view: &View, request: Release<'_>) -> Result<Plan<()>, Rejection> {
    let Release { job, epoch, reason, now_ms, is_unstarted, pause_ms, usage } = request;
    match view.get(&JobOwnerKey::new(job))? {
        Some(owner) if owner.create_revision == epoch => {}
        _ => return Ok(Plan::already(())),
    }
    let owned = owned(view, job, epoch)?;
    let mut record = owned.released_record(epoch);
    record.waiting = Some(WaitReason::other(reason));
    record.note_usage(epoch, usage);
    if is_unstarted {
        record.pause_ms = pause_ms;
        if let Some(last) = record.attempts.last_mut().filter(|last| last.epoch == epoch) {
            last.not_started = true;
        }
        if record.main_starts() == 0 {
            record.deadline_ms = None;
        }
        let here = NodeRef::new(owned.owner.node.clone(), owned.owner.incarnation);
        if !record.unfit.contains(&here) {
            record.unfit.push(here);
        }
        let surplus = record.unfit.len().saturating_sub(Job::MAX_UNFIT_KEPT);
        record.unfit.drain(..surplus);
    } else {
        // The attempt has not failed, which ends the series.
        record.failed_on = FailedOn::default();
    }
    Ok(owned.release_txn(job, record, now_ms).returning(()))
}

pub(crate) struct Owned {
    pub(super) key: JobKey,
    pub(super) found: Stored<Job>,
    pub(crate) owner_key: JobOwnerKey,
    pub(crate) owner: Stored<JobOwner>,
    epoch: Revision,
}

impl Owned {
    /// Returns the preconditions of every write by the owner.
    pub(super) fn txn(&self) -> TxnBuilder {
        TxnBuilder::new().if_created_at(&self.owner_key, self.epoch).if_unchanged(&self.key, &self.found)
    }

    /// Returns the owner's preconditions, plus one for the job's use of each package on the owner's node.
    pub(crate) fn packages_in_use(&self, view: &View, job: &JobId) -> Result<TxnBuilder, Rejection> {
        let packages: BTreeMap<_, _> =
            self.found.packages().map(|package| (package.id.clone(), package)).collect();
        let mut txn = self.txn();
        for package in packages.into_values() {
            let key = UseKey::new(&package.id, &self.owner.node, &job.to_string());
            let held = view.get(&key)?;
            let held =
                held.filter(|held| held.op == package.op && held.incarnation == self.owner.incarnation);
            let Some(held) = held else {
                return Err(Rejection::new(
                    Class::PackageNotReady,
                    format!("package {} is not in use by job {job} on node {}", package.id, self.owner.node),
                ));
            };
            txn = txn.if_created_at(&key, held.create_revision);
        }
        Ok(txn)
    }

    /// Returns the job's record as it is after a release.
    pub(super) fn released_record(&self, epoch: Revision) -> Job {
        Job { placed: None, released_epoch: Some(epoch), ..self.found.value.clone() }
    }

    /// Writes the released record, and deletes the uses and the owner key.
    pub(super) fn release_txn(&self, job: &JobId, mut record: Job, now_ms: u64) -> TxnBuilder {
        history::record(&self.found.value, &mut record, now_ms);
        self.end_uses(self.txn(), job).put_job(job, Some(&self.found.value), &record).delete(&self.owner_key)
    }

    /// Deletes the job's uses on the owner's node.
    pub(super) fn end_uses(&self, txn: TxnBuilder, job: &JobId) -> TxnBuilder {
        let holder = job.to_string();
        let uses: BTreeSet<UseKey> = self
            .found
            .packages()
            .map(|package| UseKey::new(&package.id, &self.owner.node, &holder))
            .collect();
        uses.iter().fold(txn, |txn, used| txn.delete(used))
    }

    pub(crate) fn started(&self) -> Result<(), Rejection> {
        if self.found.attempts.last().is_some_and(|attempt| attempt.epoch == self.epoch) {
            return Ok(());
        }
        Err(Rejection::wrong_state("no attempt was started under this epoch"))
    }
}

pub(crate) fn owned(view: &View, job: &JobId, epoch: Revision) -> Result<Owned, Rejection> {
    let (key, owner_key) = (JobKey::new(job), JobOwnerKey::new(job));
    let owner = view.get(&owner_key)?.filter(|owner| owner.create_revision == epoch);
    let owner =
        owner.ok_or_else(|| Rejection::fenced(format!("job {job}: epoch {epoch} is no longer current")))?;
    let found = view.get(&key)?.ok_or_else(|| Rejection::fenced(format!("job {job} no longer exists")))?;
    if found.state.is_terminal() {
        return Err(Rejection::fenced(format!("job {job} is {}", found.state.as_str())));
    }
    Ok(Owned { key, found, owner_key, owner, epoch })
}

fn being_cancelled(job: &JobId) -> Rejection {
    Rejection::wrong_state(format!("job {job} is being cancelled"))
}
