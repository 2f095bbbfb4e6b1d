//! Decides when the processes of the next application start beside the current job, with only its job held back.
//!
//! ```text
//! admitted -> Starting -main() has submitted, TaskManagers registered-> Ready -the current job has ended-> Due -> released
//! ```
//! The current job is stopped only once the next one is ready. A dispatcher releases a job that is due when no process
//! of an earlier job is left (`applications::release`), so P9 holds as without an early start.
//!
//! A held job fails if its graph does not fit the current job's state. If its TaskManagers cannot run beside the current
//! job, a *check* takes its place: only a JobManager, which ends after that comparison.

use crate::applications::{fixed_port, jvm_port};
use crate::deployments::decision::{
    GenerationFailure, JobDecision, LateStart, NextJobEnd, Preparation, Wait,
};
use crate::deployments::situation::Situation;
use crate::jobs::why_unplaceable;
use crate::keys::{FlinkApplicationKey, JobKey};
use crate::nodes;
use crate::record::{Capability, CurrentJob, Goal, Hold, Job, JobRole, NextJob};
use crate::refusal::Rejection;
use crate::runs::template::run_fields;
use crate::runs::{Admission, new_job};
use crate::view::View;

/// A job that is not placed by then has lost the free capacity to another one.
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
    /// This must happen before the current job stops.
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

    /// Returns why the job that was started early must end, if there is one and it must.
    pub fn why_cancel_next(&self) -> Result<Option<NextJobEnd>, Rejection> {
        let Some((next, held)) = self.next_job()? else { return Ok(None) };
        let protects_nothing = held.role() == JobRole::Check && self.record.current.is_none();
        let is_unwanted =
            !self.wants(&next, &held) || protects_nothing || self.record.missing_state(self.name).is_some();
        Ok(is_unwanted.then_some(NextJobEnd::Unwanted))
    }

    fn await_next(&self, next: &NextJob, held: &Job) -> EarlyStart {
        let application = held.application().unwrap_or_default();
        let timeout = self.record.policy.health_timeout;
        let ready_by_ms = next.admitted_at_ms.saturating_add(timeout.millis());
        let is_placed = application.last_number > 0 || held.placed.is_some() || held.attempt > 0;
        let (within_ms, not_placed) = if held.role() == JobRole::Check {
            (PLACE_CHECK_WITHIN_MS.min(timeout.millis() / 2), NextJobEnd::CheckNotPlaced)
        } else {
            (PLACE_WITHIN_MS, NextJobEnd::NotPlaced)
        };
        let placed_by_ms = if is_placed { u64::MAX } else { next.admitted_at_ms + within_ms };
        EarlyStart::First(if !self.wants(next, held) {
            // This step cancels it, and the following one decides again.
            JobDecision::Wait(Wait::NextJobEnd { until_ms: None })
        } else if application.hold == Some(Hold::Ready) {
            return EarlyStart::StopCurrentJob;
        } else if held.slot_shortage().is_some() {
            JobDecision::CancelNext(NextJobEnd::NoSlots)
        } else if self.is_past(placed_by_ms) {
            JobDecision::CancelNext(not_placed)
        } else if self.is_past(ready_by_ms) {
            let cause = held.wait_or_failure().map(str::to_owned);
            JobDecision::FailUpgrade(GenerationFailure::NotReady { job: next.job.clone(), timeout, cause })
        } else {
            JobDecision::Wait(Wait::NextJobReady { until_ms: placed_by_ms.min(ready_by_ms) })
        })
    }

    fn may_start_early(&self, current: &CurrentJob, job: &Job) -> Result<bool, Rejection> {
        let (record, desired) = (self.record, self.desired()?);
        let is_suited = record.policy.start_early != Some(false)
            && record.goal == Goal::Run
            && desired.run.options.is_application()
            && desired.number > current.generation.max(record.last_early_start)
            && record.is_pending(desired.number)
            && job.is_created()
            && current.phase.is_healthy();
        Ok(is_suited && nodes::dispatcher_without(self.view, Capability::STANDBY)?.is_none())
    }

    fn admit_next(&self, live: &View, current: &CurrentJob, running: &Job) -> Result<JobDecision, Rejection> {
        let mut request = self.held_admission(Some((&current.job, running)))?;
        let port =
            fixed_port(&request.spec.configuration).filter(|_| self.record.policy.start_early.is_none());
        let obstacle = match port {
            Some(key) => Some(LateStart::FixedPort { key: key.to_owned() }),
            None if self.desired()?.job.is_some() => Some(LateStart::LostCapacity),
            None => self.why_not_beside(live, &request)?,
        };
        request.is_check = obstacle.is_some();
        Ok(match obstacle {
            Some(LateStart::Placement(_)) if self.has_ending_next(live, current)? => {
                JobDecision::Wait(Wait::NextJobEnd { until_ms: Some(self.tick.now_ms + RECHECK_MS) })
            }
            Some(reason) if !self.is_worth_a_check(live, current, &request)? => {
                JobDecision::Prepare(Preparation::DeclineEarlyStart(reason))
            }
            _ if self.is_taken(&request.trigger)?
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
        // A job that replaces itself releases no capacity.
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
        Ok(!is_restart
            && jvm_port(&check.spec.configuration).is_none()
            && nodes::dispatcher_without(self.view, Capability::GRAPHS)?.is_none()
            && self.fits_soon(live, check)?)
    }

    /// A job that is held back either ends or takes the place of another.
    fn fits_soon(&self, live: &View, check: &Admission) -> Result<bool, Rejection> {
        if self.why_not_beside(live, check)?.is_none() {
            return Ok(true);
        }
        let job = new_job(self.view, check)?;
        let fits_idle_nodes = why_unplaceable(live, (&check.job, &job), None, self.tick.now_ms)?.is_none();
        Ok(fits_idle_nodes
            && live.all::<JobKey>()?.iter().any(|(_, other)| {
                other.role().holds_job_back() && other.placed.is_some() && !other.state.is_terminal()
            }))
    }

    /// True while a next job that was given up may still hold capacity.
    fn has_ending_next(&self, live: &View, current: &CurrentJob) -> Result<bool, Rejection> {
        let later =
            self.record.generations.iter().filter(|generation| generation.number > current.generation);
        let mut has_processes = false;
        for job in later.flat_map(|generation| &generation.job) {
            has_processes |= live.created_at(&FlinkApplicationKey::new(job))?.is_some();
        }
        Ok(has_processes && !self.is_past(self.desired()?.created_at_ms.saturating_add(END_WITHIN_MS)))
    }
}
