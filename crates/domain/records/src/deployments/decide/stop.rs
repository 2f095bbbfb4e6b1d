//! Decides how a deployment's live job can end without a loss of state.
//!
//! | step | ends by | and is followed by |
//! |---|---|---|
//! | a stop with a savepoint | Flink's checkpoint timeout | a cancellation if the job is sick, or else another try |
//! | a cancellation on Flink | [`CANCEL_TIMEOUT_MS`] | killing the application |
//! | a request that no JobManager takes | [`UNSERVED_TIMEOUT_MS`] | killing the application |
//!
//! A session cluster's job cannot be killed. While that cluster is unreachable, the job says so and the deployment waits.

use super::Intent;
use crate::deployments::decision::{GenerationFailure, JobDecision, KillReason, Wait};
use crate::deployments::situation::Situation;
use crate::deployments::timers::{Moment, Timers};
use crate::jobs::{Restart, continuation};
use crate::record::{Activity, CurrentJob, Job, SnapshotAction, SnapshotRequest, UpgradeMode};
use crate::rejection::Rejection;

/// After this many failed savepoints in a row, a working job keeps running and the user's request fails.
const MAX_FAILED_STOPS: u32 = 3;
const UNSERVED_TIMEOUT_MS: u64 = 45_000;
const CANCEL_TIMEOUT_MS: u64 = 90_000;
/// The job's owner gives up on a savepoint before this has passed beyond Flink's own timeout.
const STOP_MARGIN_MS: u64 = 120_000;

impl Situation<'_> {
    /// Decides for a job that must end, and has no pending request.
    pub(super) fn stop(&self, current: &CurrentJob, job: &Job) -> JobDecision {
        let retry_at = self.timers.retry_at(self.record, true);
        let has_no_state = job.spec.engine.is_process() || !job.is_created();
        if has_no_state && job.membership.as_ref().is_some_and(|member| member.adopted) {
            JobDecision::Wait(Wait::Adoption)
        } else if has_no_state {
            JobDecision::Kill(KillReason::NoState)
        } else if job.snapshots.stopped {
            JobDecision::Wait(Wait::JobEnd)
        } else if self.may_cancel(current, job) {
            JobDecision::Cancel
        } else if current.failed_stops >= MAX_FAILED_STOPS {
            JobDecision::GiveUp(failed_savepoints(current, job))
        } else if self.is_past(retry_at) {
            JobDecision::StopWithSavepoint
        } else {
            JobDecision::Wait(Wait::Backoff { until: retry_at })
        }
    }

    /// Decides for a job with a pending request.
    pub(super) fn await_request(
        &self,
        current: &CurrentJob,
        job: &Job,
        request: &SnapshotRequest,
    ) -> Result<JobDecision, Rejection> {
        let must_end = self.intent(current) != Intent::Keep || current.phase.is_stopping();
        let deadline = if must_end && job.is_application() {
            deadline(self.timers, current, job, request)
        } else {
            None
        };
        let kill = || Ok(JobDecision::Kill(KillReason::RequestOverdue));
        if deadline.is_none_or(|deadline| !self.is_past(deadline)) {
            let until = deadline.into_iter().chain(self.capacity_recheck(current, job)).min();
            Ok(JobDecision::Wait(Wait::Request { until }))
        } else if current.phase.is_stopping() {
            kill()
        } else {
            self.if_successor_can_start(current, kill)
        }
    }

    /// True if the job ends without a savepoint: its mode says so or it cannot take one, and no state is lost.
    fn may_cancel(&self, current: &CurrentJob, job: &Job) -> bool {
        let (record, snapshots) = (self.record, &job.snapshots);
        let has_failed = current.failed_stops > 0;
        // The next job then does not start from this one's savepoint, so one try is enough.
        let user_chose_state = record.start.as_ref().is_some_and(|(from, _)| *from > current.generation);
        if !record.is_stateful() || (has_failed && user_chose_state) {
            return true;
        }
        let next = continuation(job, Restart::Cancellation);
        let has_state = snapshots.latest().is_some() || job.spec.savepoint_path.is_some();
        if next.is_lost() || (current.phase.is_healthy() && !has_state) {
            return false;
        }
        // Only savepoints are portable between Flink's versions.
        let line = record.generation(record.desired).and_then(|generation| generation.flink());
        let changes_flink =
            line != job.application().and_then(|application| application.version.clone()).as_deref();
        let is_running = current.activity == Activity::Running;
        if record.policy.upgrade_mode == UpgradeMode::LastState
            && !changes_flink
            && record.needs_savepoint != Some(record.desired)
            && snapshots.checkpoint.is_some()
            && !continuation(job, Restart::Move).is_lost()
        {
            return true;
        }
        if !current.phase.is_healthy() {
            return has_failed || !is_running || record.desired < current.generation;
        }
        has_failed && (!is_running || self.stall_of(job).is_some())
    }
}

/// Returns when an application's JobManager has had enough time for a request.
fn deadline(timers: &Timers, current: &CurrentJob, job: &Job, request: &SnapshotRequest) -> Option<Moment> {
    let timeout_ms = job.tracking.backend.clone().unwrap_or_default().savepoint_timeout_ms();
    let requested = timers.since(request.requested_at);
    match (request.action, request.started) {
        (SnapshotAction::Stop, true) => Some(requested + timeout_ms + STOP_MARGIN_MS),
        (SnapshotAction::Cancel, true) => Some(requested + CANCEL_TIMEOUT_MS),
        // Its owner is about to take the request, or to lose its lease.
        _ if current.activity == Activity::Running => None,
        _ => Some(requested.max(timers.since(current.activity_since_ms)) + UNSERVED_TIMEOUT_MS),
    }
}

fn failed_savepoints(current: &CurrentJob, job: &Job) -> GenerationFailure {
    let snapshots = &job.snapshots;
    GenerationFailure::SavepointsFailed {
        job: current.job.clone(),
        has_checkpoint: snapshots.checkpoint.is_some() && !continuation(job, Restart::Cancellation).is_lost(),
        error: snapshots.requests.iter().rev().find_map(|request| request.error.clone()).unwrap_or_default(),
    }
}
