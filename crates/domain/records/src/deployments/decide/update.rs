//! Decides what a deployment passes on to its job's owner: its settings, and the slots that the owner has asked for.

use super::Intent;
use crate::applications::MAX_TASK_MANAGERS;
use crate::deployments::situation::Situation;
use crate::deployments::timers::Moment;
use crate::jobs::task_manager_capacity;
use crate::record::{Application, CurrentJob, Job, WaitReason};
use crate::rejection::Rejection;

/// The interval at which the free capacity is checked again for a job that has too little.
const RECHECK_MS: u64 = 10_000;

impl Situation<'_> {
    /// Returns the job's record with what it lacks, or `None` if it is up to date.
    pub(super) fn updated(&self, current: &CurrentJob, job: &Job) -> Result<Option<Job>, Rejection> {
        let mut record = job.clone();
        let policy = self.record.state_policy(job.state_policy.clone());
        if policy != job.state_policy {
            record.state_policy = policy;
            return Ok(Some(record));
        }
        let mut scaling = job.scaling.clone();
        let may_scale = self.intent(current) == Intent::Keep && self.record.is_on_flink();
        scaling.policy = if may_scale { self.record.policy.autoscale.clone() } else { None };
        if let Some((mut application, live)) = self.lacking_slots(current, job).zip(self.live) {
            let (each, standby) = (
                application.task_manager.slots.max(1),
                u64::from(application.standby) + application.leaving.len() as u64,
            );
            let wanted = u64::from(scaling.requested_slots).div_ceil(each) + standby;
            let allowed = wanted.min(MAX_TASK_MANAGERS as u64);
            let (count, reason) =
                task_manager_capacity(live, (&current.job, job), allowed, self.tick.now_ms)?;
            let granted = (count.saturating_sub(standby) * each).min(scaling.requested_slots.into()) as u32;
            let limit = || format!("an application has at most {MAX_TASK_MANAGERS} TaskManagers");
            let reason = reason.as_ref().map(WaitReason::message).or_else(|| (allowed < wanted).then(limit));
            let has_grown = granted > application.slots_for(job.spec.parallelism);
            // The free capacity in a reason changes all the time.
            if has_grown || scaling.shortage.is_none() {
                scaling.shortage = reason;
            }
            application.slots = if has_grown { granted } else { application.slots };
            record.update_application(application);
        }
        record.scaling = scaling;
        Ok((record != *job).then_some(record))
    }

    /// Returns when a job that lacks slots may get more. Capacity becomes free without a change of its records.
    pub(super) fn capacity_recheck(&self, current: &CurrentJob, job: &Job) -> Option<Moment> {
        self.lacking_slots(current, job).and(self.live).map(|_| self.timers.now + RECHECK_MS)
    }

    /// Returns the job's application, if the job stays and its owner has asked for more slots than it has.
    fn lacking_slots(&self, current: &CurrentJob, job: &Job) -> Option<Application> {
        let application = job.application()?;
        let lacks_slots = application.slots_for(job.spec.parallelism) < job.scaling.requested_slots;
        (lacks_slots && self.intent(current) == Intent::Keep).then(|| application.clone())
    }
}
