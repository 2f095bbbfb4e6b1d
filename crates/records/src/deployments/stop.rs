//! Decides whether a deployment's live job must end, and how it can without a loss of state.
//!
//! | step | ends by | and is followed by |
//! |---|---|---|
//! | a stop with a savepoint | Flink's checkpoint timeout | a cancellation if the job is sick, or else another try |
//! | a cancellation on Flink | [`CANCEL_TIMEOUT_MS`] | killing the application |
//! | a request that no JobManager takes | [`UNSERVED_TIMEOUT_MS`] | killing the application |
//!
//! A session cluster's job cannot be killed. While that cluster is unreachable, the job says so and the deployment waits.

use meta_client::Stored;

use super::reconcile::Step;
use crate::jobs::{Restart, continuation, send};
use crate::keys::{JobCancelKey, JobKey};
use crate::plan::Steps;
use crate::record::{
    Activity, CancelIntent, CurrentJob, Goal, Job, JobPhase, SnapshotAction, SnapshotRequest, UpgradeMode,
};
use crate::refusal::Rejection;

/// After this many failed savepoints in a row, a working job keeps running and the user's request fails.
const MAX_FAILED_STOPS: u32 = 3;
const UNSERVED_TIMEOUT_MS: u64 = 45_000;
const CANCEL_TIMEOUT_MS: u64 = 90_000;
/// The job's owner gives up on a savepoint before this has passed beyond Flink's own timeout.
const STOP_MARGIN_MS: u64 = 120_000;
/// A job has stalled when its last checkpoint is older than three intervals and this.
const STALLED_AFTER_MS: u64 = 60_000;

impl Step<'_> {
    /// Returns the request to the job that is due, if any.
    pub(super) fn steer(&mut self, current: &mut CurrentJob, job: &Stored<Job>) -> Result<Steps, Rejection> {
        if self.record.goal == Goal::ForceDelete {
            return self.kill(current, job, "the deployment is deleted by force");
        }
        if current.phase.is_confirming() {
            // Either would start from the backup's state, although it may have moved on or been replaced since.
            let would_start = job.is_application() || !job.is_created();
            return if would_start {
                self.kill(current, job, "the store was restored")
            } else {
                Ok(Steps::new())
            };
        }
        let policy = self.record.state_policy(job.state_policy());
        if policy != job.state_policy() {
            let mut record = job.value.clone();
            record.set_state_policy(policy);
            return Ok(self.rewrite(current, job, &record));
        }
        if let Some(steps) = self.steer_scaling(current, job)? {
            return Ok(steps);
        }
        let is_leaving = self.record.goal != Goal::Run;
        let is_wanted = !is_leaving && self.record.desired == current.generation;
        if let Some(request) = job.snapshots().pending() {
            let is_awaited = !is_wanted || current.phase.is_stopping();
            let may_kill = is_awaited && self.is_overdue(current, job, request);
            if may_kill && (current.phase.is_stopping() || self.may_replace(current, is_leaving)?) {
                return self.kill(current, job, "its JobManager has not executed a request in time");
            }
            return Ok(Steps::new());
        }
        if is_wanted {
            current.failed_stops = 0;
            let restart = self.restart_if_stalled(current, job);
            return Ok(restart.unwrap_or_else(|| self.maintain_savepoints(current, job)));
        }
        if !is_leaving && let Some(steps) = self.rescale(current, job)? {
            return Ok(steps);
        }
        if !current.phase.is_stopping() {
            if !self.may_replace(current, is_leaving)? {
                return Ok(Steps::new());
            }
            if let Some(steps) = self.start_early(current, job)? {
                return Ok(steps);
            }
        }
        self.stop(current, job)
    }

    /// Returns the write of a job's changed record.
    pub(super) fn rewrite(&self, current: &CurrentJob, job: &Stored<Job>, record: &Job) -> Steps {
        let steps = Steps::new().unchanged(&JobKey::new(&current.job), job);
        steps.put_job(&current.job, Some(&job.value), record).wake_node(&current.job, job)
    }

    /// A job makes way for a later generation only if that can start.
    fn may_replace(&mut self, current: &CurrentJob, is_leaving: bool) -> Result<bool, Rejection> {
        let is_upgrade = !is_leaving && self.record.desired > current.generation;
        Ok(!is_upgrade || self.record.next.is_some() || self.may_start(Some(current))?)
    }

    fn stop(&mut self, current: &mut CurrentJob, job: &Stored<Job>) -> Result<Steps, Rejection> {
        if job.spec.engine.is_process() || !job.is_created() {
            // An adopted job is running although its record does not say so yet.
            let is_adopted = job.membership().is_some_and(|member| member.adopted);
            return if is_adopted {
                Ok(Steps::new())
            } else {
                self.kill(current, job, "it has no state to save")
            };
        }
        if job.snapshots().stopped {
            return Ok(Steps::new());
        }
        let (action, text) = if self.may_cancel(current, job) {
            (SnapshotAction::Cancel, format!("cancelling job {}", current.job))
        } else if current.failed_stops >= MAX_FAILED_STOPS {
            self.give_up(current, job);
            return Ok(Steps::new());
        } else if self.has_reached(self.record.retry_at_ms) {
            (SnapshotAction::Stop, format!("stopping job {} with a savepoint", current.job))
        } else {
            return Ok(Steps::new());
        };
        self.info(&text);
        current.phase = JobPhase::Stopping { was_healthy: current.phase.is_healthy() };
        Ok(send(
            &current.job,
            job,
            action,
            None,
            self.record.policy.savepoint_dir.as_deref(),
            self.tick.now_ms,
        ))
    }

    /// True if the job ends without a savepoint: its mode says so or it cannot take one, and no state is lost.
    fn may_cancel(&self, current: &CurrentJob, job: &Job) -> bool {
        let (record, snapshots) = (&self.record, job.snapshots());
        let has_failed = current.failed_stops > 0;
        if !record.is_stateful()
            || (has_failed && record.start.as_ref().is_some_and(|it| it.0 > current.generation))
        {
            return true;
        }
        let next = continuation(job, Restart::Cancellation);
        let has_state = snapshots.latest().is_some() || job.spec.savepoint_path.is_some();
        if next.is_lost() || (current.phase.is_healthy() && !has_state) {
            return false;
        }
        // Only savepoints are portable between Flink's versions.
        let line = record.generation(record.desired).and_then(|generation| generation.flink());
        let changes_flink = line != job.application().and_then(|application| application.version).as_deref();
        let is_running = current.activity == Activity::Running;
        if record.policy.upgrade_mode == UpgradeMode::LastState
            && !changes_flink
            && snapshots.checkpoint.is_some()
            && !continuation(job, Restart::Move).is_lost()
        {
            return true;
        }
        if !current.phase.is_healthy() {
            return has_failed || !is_running || record.desired < current.generation;
        }
        let is_stalled = snapshots.checkpoint.zip(snapshots.interval_ms.filter(|ms| *ms > 0)).is_some_and(
            |(last, interval_ms)| {
                let age_ms = self.tick.now_ms.saturating_sub(last.completed_at);
                age_ms > interval_ms.saturating_mul(3).saturating_add(STALLED_AFTER_MS)
            },
        );
        has_failed && (!is_running || is_stalled)
    }

    /// True if an application's JobManager has had enough time for a request.
    fn is_overdue(&mut self, current: &CurrentJob, job: &Job, request: &SnapshotRequest) -> bool {
        let timeout_ms = job.tracking().backend.unwrap_or_default().savepoint_timeout_ms();
        let deadline_ms = match (request.action, request.started) {
            (SnapshotAction::Stop, true) => {
                request.requested_at.saturating_add(timeout_ms).saturating_add(STOP_MARGIN_MS)
            }
            (SnapshotAction::Cancel, true) => request.requested_at + CANCEL_TIMEOUT_MS,
            // Its owner is about to take the request, or to lose its lease.
            _ if current.activity == Activity::Running => return false,
            _ => request.requested_at.max(current.activity_since_ms) + UNSERVED_TIMEOUT_MS,
        };
        job.is_application() && self.has_reached(deadline_ms)
    }

    /// Withdraws the request that needs the job to stop.
    fn give_up(&mut self, current: &mut CurrentJob, job: &Job) {
        let snapshots = job.snapshots();
        let error = snapshots.requests.iter().rev().find_map(|request| request.error.as_deref());
        let has_checkpoint =
            snapshots.checkpoint.is_some() && !continuation(job, Restart::Cancellation).is_lost();
        let advice = if has_checkpoint {
            "set upgrade-mode to last-state to continue from its checkpoint"
        } else {
            "pass --from-savepoint or --without-state to replace it anyway"
        };
        let reason = format!(
            "job {} keeps running, because its savepoint failed ({advice}): {}",
            current.job,
            error.unwrap_or_default()
        );
        (self.record.goal, current.failed_stops) = (Goal::Run, 0);
        self.fail(self.record.desired, &reason, Some(current.generation));
    }

    /// Stores a cancel request, on which the owner kills the job's processes unless they end it in time. If the job has
    /// no owner, the scheduler ends it.
    fn kill(&mut self, current: &mut CurrentJob, job: &Stored<Job>, why: &str) -> Result<Steps, Rejection> {
        let key = JobCancelKey::new(&current.job);
        if !current.phase.is_confirming() {
            current.phase = JobPhase::Stopping { was_healthy: current.phase.is_healthy() };
        }
        if self.view.created_at(&key)?.is_some() {
            return Ok(Steps::new());
        }
        self.info(&format!("ending job {}, because {why}", current.job));
        let reason = format!("stopped by deployment {}", self.name);
        let intent =
            CancelIntent { reason, at_ms: self.tick.now_ms, force: false, extra: Default::default() };
        let steps = Steps::new().unchanged(&JobKey::new(&current.job), job).absent(&key);
        Ok(steps.put(&key, &intent).wake_node(&current.job, job))
    }
}
