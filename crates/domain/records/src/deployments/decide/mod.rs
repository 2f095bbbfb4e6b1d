//! Decides what a deployment does next. Each function reads a [`Situation`], and returns an outcome with its reason.

mod early_start;
mod maintenance;
mod readiness;
mod start;
mod stop;
mod update;

use self::early_start::EarlyStart;
use self::readiness::Readiness;
use super::decision::{JobDecision, KillReason, Wait};
use super::situation::Situation;
use crate::jobs::Restart;
use crate::record::{CurrentJob, Goal, Job};
use crate::rejection::Rejection;

/// What the user's requests mean for the live job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intent {
    Keep,
    Upgrade,
    RollBack,
    /// The deployment is being suspended or deleted.
    End,
}

impl Situation<'_> {
    /// Decides for a deployment that has a live job.
    pub(crate) fn decide_on_job(&self, current: &CurrentJob, job: &Job) -> Result<JobDecision, Rejection> {
        if self.record.goal == Goal::ForceDelete {
            return Ok(JobDecision::Kill(KillReason::ForcedDeletion));
        }
        if current.phase.is_confirming() {
            return Ok(after_restore(job));
        }
        // The owner must have the current settings before it gets a request.
        if let Some(record) = self.updated(current, job)? {
            return Ok(JobDecision::Update(Box::new(record)));
        }
        Ok(match (job.snapshots.pending(), self.intent(current)) {
            (Some(request), _) => self.await_request(current, job, request)?,
            (None, Intent::Keep) => self.maintain(current, job),
            (None, _) if current.phase.is_stopping() => self.stop(current, job),
            (None, Intent::Upgrade | Intent::RollBack) if self.can_rescale(current, job) => {
                JobDecision::Rescale
            }
            (None, Intent::Upgrade | Intent::RollBack | Intent::End) => self.replace(current, job)?,
        })
    }

    fn intent(&self, current: &CurrentJob) -> Intent {
        match self.record.desired {
            _ if self.record.goal != Goal::Run => Intent::End,
            desired if desired > current.generation => Intent::Upgrade,
            desired if desired < current.generation => Intent::RollBack,
            _ => Intent::Keep,
        }
    }

    /// Decides for a job that is to end, and has not been asked to yet.
    fn replace(&self, current: &CurrentJob, job: &Job) -> Result<JobDecision, Rejection> {
        self.if_successor_can_start(current, || {
            Ok(match self.early_start(current, job)? {
                EarlyStart::StopCurrentJob => self.stop(current, job),
                EarlyStart::First(decision) => decision,
            })
        })
    }

    /// A job makes way for a later generation only if that can start.
    fn if_successor_can_start(
        &self,
        current: &CurrentJob,
        decide: impl FnOnce() -> Result<JobDecision, Rejection>,
    ) -> Result<JobDecision, Rejection> {
        if self.intent(current) != Intent::Upgrade || self.record.next.is_some() {
            return decide();
        }
        match self.readiness(Some(current))? {
            Readiness::Ready(_) => decide(),
            Readiness::After(preparation) => Ok(JobDecision::Prepare(preparation)),
            Readiness::Obstructed(obstruction) => Ok(JobDecision::Obstructed(obstruction)),
        }
    }

    /// True if Flink's adaptive scheduler can give the running application the desired generation's parallelism.
    fn can_rescale(&self, current: &CurrentJob, job: &Job) -> bool {
        // Only main() can tell how many slots a graph needs that does not just follow the run.
        let is_possible = job
            .application()
            .is_some_and(|application| !application.rescales_by_upgrade && application.graph_slots == 0);
        let has_run = current.phase.is_healthy() || job.snapshots.latest().is_some();
        // Flink rescales by a restart from the last checkpoint. A job without one is upgraded through a savepoint.
        let keeps_state = job.forbids(Restart::Move).is_none();
        let user_chose_state = self.record.start.is_some();
        is_possible && has_run && keeps_state && !user_chose_state && self.record.is_rescale(current)
    }
}

/// Decides for a job whose record is from a backup.
fn after_restore(job: &Job) -> JobDecision {
    // Either would start from the backup's state, although it may have moved on or been replaced since.
    if job.is_application() || !job.is_created() {
        JobDecision::Kill(KillReason::StoreRestored)
    } else {
        JobDecision::Wait(Wait::Confirmation)
    }
}
