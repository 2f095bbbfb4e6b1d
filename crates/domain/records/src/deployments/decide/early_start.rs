//! Decides whether an upgrade starts the next application's processes while the current job still runs. That shortens
//! the pause. The next JobManager runs main(), but *holds* the job: it does not execute it until it is released.
//!
//! ```text
//! admitted -> Starting -main() has submitted, TaskManagers registered-> Ready -the current job has ended-> Due -> released
//! ```
//! The current job is stopped only once the next one is ready. A dispatcher releases a job that is due when no process
//! of an earlier job is left (`applications::release`), so two jobs of a deployment never process at once (P9).
//!
//! A held job fails if its graph does not fit the current job's state. If its TaskManagers cannot run beside the current
//! job, a *check* is started instead: a JobManager alone, which compares the graph with the state and then ends.

use crate::applications::{fixed_port, jvm_port};
use crate::deployments::decision::{
    GenerationFailure, JobDecision, LateStart, NextJobEnd, Preparation, Wait,
};
use crate::deployments::situation::Situation;
use crate::deployments::timers::Moment;
use crate::jobs::{owned_jobs, why_unplaceable};
use crate::keys::{FlinkApplicationKey, JobKey};
use crate::record::{CurrentJob, Goal, Hold, Job, NextJob};
use crate::rejection::Rejection;
use crate::runs::template::run_fields;
use crate::runs::{Admission, new_job};
use crate::view::View;

/// Time limit for placing the next job. It fitted when it was admitted, so after this another job has taken the capacity.
const PLACE_WITHIN_MS: u64 = 10_000;
/// A check waits longer, because the other upgrades of one `metactl apply` soon release their capacity.
const PLACE_CHECK_WITHIN_MS: u64 = 120_000;
/// How long an upgrade waits for the capacity of a next job that is being cancelled, and how often it checks.
const END_WITHIN_MS: u64 = 30_000;
const RECHECK_MS: u64 = 250;

/// What an early start means for the current job.
pub(super) enum EarlyStart {
    /// The next job is ready, or does not start early.
    StopCurrentJob,
    /// This decision must be applied before the current job stops.
    First(JobDecision),
}

impl Situation<'_> {
    pub(super) fn early_start(&self, current: &CurrentJob, job: &Job) -> Result<EarlyStart, Rejection> {
        Ok(match (self.next_job()?, self.live) {
            (Some((next, held)), _) => self.await_next(&next, &held),
            (None, Some(live)) if self.may_start_early(current, job)? => {
                EarlyStart::First(self.admit_next(live, current, job)?)
            }
            (None, _) => EarlyStart::StopCurrentJob,
        })
    }

    /// Returns the reason to cancel the job that was started early, or `None` if there is no such job or it may stay.
    pub(crate) fn why_cancel_next(&self) -> Result<Option<NextJobEnd>, Rejection> {
        let Some((next, held)) = self.next_job()? else { return Ok(None) };
        let is_needless_check = held.kind.is_check() && self.record.current.is_none();
        let is_unwanted =
            !self.wants(&next, &held) || is_needless_check || self.record.missing_state(self.name).is_some();
        Ok(is_unwanted.then_some(NextJobEnd::Unwanted))
    }

    fn await_next(&self, next: &NextJob, held: &Job) -> EarlyStart {
        let application = held.application().cloned().unwrap_or_default();
        let timeout = self.record.policy.health_timeout;
        let admitted = self.timers.since(next.admitted_at_ms);
        let ready_by = admitted + timeout.millis();
        let is_placed = application.last_number > 0 || held.placed.is_some() || held.attempt > 0;
        let (within_ms, not_placed) = if held.kind.is_check() {
            (PLACE_CHECK_WITHIN_MS.min(timeout.millis() / 2), NextJobEnd::CheckNotPlaced)
        } else {
            (PLACE_WITHIN_MS, NextJobEnd::NotPlaced)
        };
        let placed_by = if is_placed { Moment::NEVER } else { admitted + within_ms };
        EarlyStart::First(if !self.wants(next, held) {
            // `why_cancel_next` cancels the job in this step, and the next step decides again.
            JobDecision::Wait(Wait::NextJobEnd { until: None })
        } else if application.hold == Some(Hold::Ready) {
            return EarlyStart::StopCurrentJob;
        } else if held.slot_shortage().is_some() {
            JobDecision::CancelNext(NextJobEnd::NoSlots)
        } else if self.is_past(placed_by) {
            JobDecision::CancelNext(not_placed)
        } else if self.is_past(ready_by) {
            let cause = held.wait_or_failure().map(str::to_owned);
            JobDecision::FailUpgrade(GenerationFailure::NotReady { job: next.job.clone(), timeout, cause })
        } else {
            JobDecision::Wait(Wait::NextJobReady { until: placed_by.min(ready_by) })
        })
    }

    fn may_start_early(&self, current: &CurrentJob, job: &Job) -> Result<bool, Rejection> {
        let (record, desired) = (self.record, self.desired()?);
        // The user opts out if main() must not run beside the current job, for example because it has side effects.
        Ok(record.policy.start_early != Some(false)
            // A deployment that is being suspended or deleted gets no next job.
            && record.goal == Goal::Run
            // Only an application has a JobManager of its own that can hold the job.
            && desired.run.options.is_application()
            // A rollback does not start early: `wants` accepts only a later generation, so the job would be cancelled.
            && desired.number > current.generation
            // A declined or abandoned early start is not repeated, or the current job would never be stopped.
            && desired.number > record.last_early_start
            // Only a pending generation can fail. Otherwise a next job that never gets ready would block the upgrade.
            && record.is_pending(desired.number)
            // Until main() has created the current job, there is no processing to keep up and no state to compare.
            && job.is_created()
            // A job that has never been healthy is not worth protecting, and the upgrade may be its fix.
            && current.phase.is_healthy())
    }

    /// Admits the next job as a held job, or as a check if it cannot run beside the current one, or declines both.
    fn admit_next(&self, live: &View, current: &CurrentJob, running: &Job) -> Result<JobDecision, Rejection> {
        let mut request = self.held_admission(Some((&current.job, running)))?;
        let port =
            fixed_port(&request.spec.configuration).filter(|_| self.record.policy.start_early.is_none());
        let obstacle = match port {
            Some(key) => Some(LateStart::FixedPort { key: key.to_owned() }),
            None if self.desired()?.job.is_some() => Some(LateStart::LostCapacity),
            None => self.why_not_beside(live, &request)?,
        };
        request.managed.is_check = obstacle.is_some();
        Ok(match obstacle {
            Some(LateStart::Placement(_)) if self.has_ending_next(live, current)? => {
                JobDecision::Wait(Wait::NextJobEnd { until: Some(self.timers.now + RECHECK_MS) })
            }
            Some(reason) if !self.is_worth_a_check(live, current, &request)? => {
                JobDecision::Prepare(Preparation::DeclineEarlyStart(reason))
            }
            _ if self.is_taken(&request.submission.trigger)?
                || self.view.created_at(&JobKey::new(&request.job))?.is_some() =>
            {
                JobDecision::SkipIds
            }
            Some(reason) => JobDecision::Check(Box::new(request), reason),
            None => JobDecision::StartEarly(Box::new(request)),
        })
    }

    fn why_not_beside(&self, live: &View, request: &Admission) -> Result<Option<LateStart>, Rejection> {
        let (id, job) = (&request.job, new_job(self.view, request)?);
        // Naming the new job as the replaced one makes every live job keep its capacity, including the current job.
        Ok(why_unplaceable(live, (id, &job), Some(id), self.tick.now_ms)?.map(LateStart::Placement))
    }

    /// True if the check can run soon, and the program or its state differs from the current job's.
    fn is_worth_a_check(
        &self,
        live: &View,
        current: &CurrentJob,
        check: &Admission,
    ) -> Result<bool, Rejection> {
        let program = |number| {
            self.record.generation(number).map(|generation| (run_fields(&generation.run), generation.flink()))
        };
        let is_restart =
            program(current.generation) == program(self.record.desired) && self.record.start.is_none();
        Ok(!is_restart && jvm_port(&check.spec.configuration).is_none() && self.fits_soon(live, check)?)
    }

    /// True if the check fits now, or if it fits on idle nodes and some held job or check occupies capacity. Capacity is
    /// then released soon: that job either ends, or its predecessor does.
    fn fits_soon(&self, live: &View, check: &Admission) -> Result<bool, Rejection> {
        if self.why_not_beside(live, check)?.is_none() {
            return Ok(true);
        }
        let job = new_job(self.view, check)?;
        let fits_idle_nodes = why_unplaceable(live, (&check.job, &job), None, self.tick.now_ms)?.is_none();
        Ok(fits_idle_nodes && owned_jobs(live)?.iter().any(|(_, other)| other.kind.holds_job_back()))
    }

    /// True while a cancelled next job may still occupy capacity, for at most [`END_WITHIN_MS`].
    fn has_ending_next(&self, live: &View, current: &CurrentJob) -> Result<bool, Rejection> {
        let later =
            self.record.generations.iter().filter(|generation| generation.number > current.generation);
        let mut has_processes = false;
        for job in later.flat_map(|generation| &generation.job) {
            has_processes |= live.created_at(&FlinkApplicationKey::new(job))?.is_some();
        }
        Ok(has_processes && !self.is_past(self.timers.since(self.desired()?.created_at_ms) + END_WITHIN_MS))
    }
}
