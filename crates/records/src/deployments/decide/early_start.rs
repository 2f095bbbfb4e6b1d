//! Decides when the processes of the next application start beside the current job, with only its job held back.
//!
//! ```text
//! admitted -> Starting -main() has submitted, TaskManagers registered-> Ready -the current job has ended-> Due -> released
//! ```
//! The current job is stopped only once the next one is ready. A dispatcher releases a job that is due when no process
//! of an earlier job is left (`applications::release`), so P9 holds as without an early start.

use crate::applications::fixed_port;
use crate::deployments::decision::{
    GenerationFailure, JobDecision, LateStart, NextJobEnd, Preparation, Wait,
};
use crate::deployments::grants::run_directory;
use crate::deployments::ids;
use crate::deployments::situation::Situation;
use crate::jobs::why_unplaceable;
use crate::keys::{FlinkApplicationKey, JobKey};
use crate::nodes;
use crate::record::{Capability, CurrentJob, Goal, Hold, Job, NextJob};
use crate::refusal::Rejection;
use crate::runs::new_job;
use crate::view::View;

/// The savepoint of a held job until its state is known. No such file exists, so a process that knows nothing of the
/// hold fails instead of starting the job.
const HELD_BACK: &str = "/metastore/held-back";

/// A job that is not placed by then has lost the free capacity to another one.
const PLACE_WITHIN_MS: u64 = 10_000;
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
        let is_unwanted = !self.wants(&next, &held) || self.record.missing_state(self.name).is_some();
        Ok(is_unwanted.then_some(NextJobEnd::Unwanted))
    }

    fn await_next(&self, next: &NextJob, held: &Job) -> EarlyStart {
        let application = held.application().unwrap_or_default();
        let timeout = self.record.policy.health_timeout;
        let ready_by_ms = next.admitted_at_ms.saturating_add(timeout.millis());
        let is_placed = application.last_number > 0;
        let placed_by_ms = if is_placed { u64::MAX } else { next.admitted_at_ms + PLACE_WITHIN_MS };
        EarlyStart::First(if !self.wants(next, held) {
            // This step cancels it, and the following one decides again.
            JobDecision::Wait(Wait::NextJobEnd { until_ms: None })
        } else if application.hold == Some(Hold::Ready) {
            return EarlyStart::StopCurrentJob;
        } else if self.is_past(placed_by_ms) {
            JobDecision::CancelNext(NextJobEnd::NotPlaced)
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
        let decline = |reason| JobDecision::Prepare(Preparation::DeclineEarlyStart(reason));
        if self.record.policy.start_early.is_none()
            && let Some(key) = fixed_port(&self.desired()?.run.spec.configuration)
        {
            return Ok(decline(LateStart::FixedPort { key: key.to_owned() }));
        }
        let (trigger, id) = ids::next(self.name, self.record)?;
        let mut request = self.admission()?;
        request.is_held = true;
        request.spec.savepoint_path = Some(HELD_BACK.to_owned());
        request.stated.savepoint_path = None;
        // The sandbox is built before the running job has written the state that this one starts from.
        if running.is_application() && running.state_deployment().is_none() && self.record.is_stateful() {
            request.readable_state.insert(run_directory(&current.job));
        }
        let job = new_job(self.view, &request)?;
        // A job that replaces itself releases no capacity.
        Ok(match why_unplaceable(live, (&id, &job), Some(&id), self.tick.now_ms)? {
            Some(_) if self.has_ending_next(live, current)? => {
                JobDecision::Wait(Wait::NextJobEnd { until_ms: Some(self.tick.now_ms + RECHECK_MS) })
            }
            Some(cause) => decline(LateStart::Placement(cause)),
            None if self.is_taken(&trigger)? || self.view.created_at(&JobKey::new(&id))?.is_some() => {
                JobDecision::SkipIds
            }
            None => JobDecision::StartEarly(Box::new(request)),
        })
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
