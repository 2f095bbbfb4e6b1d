//! Joins jobs with their owners and cancel requests, for display.

use std::sync::Arc;

use kv_client::Stored;
use kv_types::Revision;

use super::Orphan;
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey};
use crate::names::JobId;
use crate::record::{Job, JobState, NodeRef};
use crate::rejection::Rejection;
use crate::view::View;

/// A job joined with its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobView {
    /// The job id.
    pub id: JobId,
    /// The job's record. A running job that waits for the outage timeout of its lost node has the state RESTARTING here.
    pub job: Arc<Stored<Job>>,
    /// The current owner, if any.
    pub owner: Option<NodeRef>,
    /// True if the job is kept: see [`super::is_kept`].
    pub is_kept: bool,
    /// The owner's epoch.
    pub epoch: Option<Revision>,
    /// True if a cancel request is pending.
    pub cancel_wished: bool,
}

impl JobView {
    /// Returns the state to show. A job with a pending cancel request is CANCELLING even before its owner reacts.
    pub fn state(&self) -> JobState {
        if self.cancel_wished && !self.job.state.is_terminal() {
            JobState::Cancelling
        } else {
            self.job.state
        }
    }

    /// Returns what the job waits for, including an unreachable host. If the node's record is unreadable, the job's own
    /// reason is used. Scope: the nodes, if the owner key has no lease.
    pub fn waits_for(&self, view: &View, now_ms: u64) -> Option<String> {
        let unreachable = match self.is_kept {
            true => super::lost_host(view, self),
            false if self.owner.is_some() => {
                Orphan::of(view, &self.id).map(|it| it.map(|orphan| orphan.describe(Some(now_ms))))
            }
            false => Ok(None),
        };
        unreachable.ok().flatten().or_else(|| self.wait_reason(now_ms))
    }
}

/// Returns one job, or `None` if it does not exist. Scope: the job ([`crate::Scope::and_job`]).
pub fn job(view: &View, id: &JobId) -> Result<Option<JobView>, Rejection> {
    let Some(found) = view.get(&JobKey::new(id))? else { return Ok(None) };
    join(view, id.clone(), Arc::new(found)).map(Some)
}

/// Returns one job, or `None` if it does not exist or is unreadable. Scope: the job ([`crate::Scope::and_job`]).
pub(crate) fn readable_job(view: &View, id: &JobId) -> Result<Option<JobView>, Rejection> {
    view.readable(&JobKey::new(id))?.map(|found| join(view, id.clone(), Arc::new(found))).transpose()
}

/// Returns every readable job, oldest first. Scope: [`crate::Scope::jobs`].
pub fn jobs(view: &View) -> Result<Vec<JobView>, Rejection> {
    let found = view.all::<JobKey>()?;
    jobs_among(view, found.into_iter().map(|(key, found)| (key.job, Arc::new(found))))
}

/// Like [`jobs`], for a caller that has already parsed the view's jobs. Scope: [`crate::Scope::jobs`].
pub fn jobs_among(
    view: &View,
    parsed: impl Iterator<Item = (JobId, Arc<Stored<Job>>)>,
) -> Result<Vec<JobView>, Rejection> {
    let mut all: Vec<_> = parsed.map(|(id, found)| join(view, id, found)).collect::<Result<_, _>>()?;
    all.sort_by_key(|job| job.job.create_revision);
    Ok(all)
}

fn join(view: &View, id: JobId, mut job: Arc<Stored<Job>>) -> Result<JobView, Rejection> {
    let owner = view.readable(&JobOwnerKey::new(&id))?;
    let is_stranded = owner.as_ref().and_then(|owner| owner.fence.as_ref()?.moves_at_ms).is_some();
    if is_stranded && job.state == JobState::Running {
        Arc::make_mut(&mut job).value.state = JobState::Restarting;
    }
    let cancel_wished = view.created_at(&JobCancelKey::new(&id))?.is_some();
    let is_kept = owner.as_ref().is_some_and(super::is_kept);
    let epoch = owner.as_ref().map(|owner| owner.create_revision);
    let owner = owner.map(|owner| NodeRef::new(owner.node.clone(), owner.incarnation));
    Ok(JobView { id, job, owner, is_kept, epoch, cancel_wished })
}
