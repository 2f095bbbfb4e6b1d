//! Decides whether a deployment's live job must end, and how it can without a loss of state.

use meta_client::Stored;

use super::reconcile::Step;
use crate::jobs::send;
use crate::keys::{JobCancelKey, JobKey};
use crate::plan::Steps;
use crate::record::{Activity, CancelIntent, CurrentJob, Job, SnapshotAction, Snapshots, UpgradeMode};
use crate::refusal::Rejection;

/// After this many failed savepoints in a row, the job keeps running and the user's request fails.
const MAX_FAILED_STOPS: u32 = 3;

impl Step<'_> {
    /// Returns the request to the job that is due, if any.
    pub(super) fn steer(&mut self, current: &mut CurrentJob, job: &Stored<Job>) -> Result<Steps, Rejection> {
        let record = &self.record;
        // Before a restore, the job may have been submitted and replaced. It must not start from that state again.
        if record.deleting == Some(true) || (record.maybe_stale && !job.is_created()) {
            return self.cancel(current, job);
        }
        let is_leaving = record.deleting.is_some() || record.suspended;
        let snapshots = job.snapshots();
        if record.maybe_stale || snapshots.pending().is_some() {
            return Ok(Steps::new());
        }
        if !is_leaving && record.desired == current.generation {
            current.failed_stops = 0;
            return Ok(self.maintain_savepoints(current, job, &snapshots));
        }
        if !is_leaving && let Some(steps) = self.rescale(current, job)? {
            return Ok(steps);
        }
        let record = &self.record;
        let is_upgrade = !is_leaving && record.desired > current.generation;
        if is_upgrade && !current.stopping && !self.may_start(Some(current.generation))? {
            return Ok(Steps::new());
        }
        if job.spec.engine.is_process() || !job.is_created() {
            // An adopted job is running although its record does not say so yet.
            let is_adopted = job.membership().is_some_and(|member| member.adopted);
            return if is_adopted { Ok(Steps::new()) } else { self.cancel(current, job) };
        }
        let action = if self.may_cancel(current, job, &snapshots) {
            SnapshotAction::Cancel
        } else {
            SnapshotAction::Stop
        };
        if action == SnapshotAction::Stop && current.failed_stops >= MAX_FAILED_STOPS {
            self.give_up(current, &snapshots);
        } else if action == SnapshotAction::Cancel || self.has_reached(self.record.retry_at_ms) {
            current.stopping = true;
            let dir = self.record.policy.savepoint_dir.as_deref();
            return Ok(send(&current.job, job, action, None, dir, self.tick.now_ms));
        }
        Ok(Steps::new())
    }

    /// True if the job ends without a savepoint: it has no state to lose, or a checkpoint will outlive it.
    fn may_cancel(&self, current: &CurrentJob, job: &Job, snapshots: &Snapshots) -> bool {
        let has_checkpoint =
            snapshots.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.path.is_some());
        let is_retained = has_checkpoint && snapshots.retained_on_cancellation;
        let has_failed = current.failed_stops > 0;
        // Only savepoints are portable between Flink's versions. A run that states none may get another default.
        let stated =
            |number| self.record.generation(number).and_then(|it| it.run.options.flink_version.as_ref());
        let next = stated(self.record.desired);
        let changes_flink = next != stated(current.generation)
            && next != job.application().and_then(|it| it.version).as_ref();
        match self.record.policy.upgrade_mode {
            UpgradeMode::Stateless => true,
            UpgradeMode::LastState if is_retained && !changes_flink => true,
            _ if !current.healthy => {
                has_failed
                    || current.activity != Activity::Running
                    || self.record.desired < current.generation
            }
            _ => {
                has_failed
                    && (self.record.start.is_some() || (is_retained && current.activity != Activity::Running))
            }
        }
    }

    /// Withdraws the request that needs the job to stop.
    fn give_up(&mut self, current: &mut CurrentJob, snapshots: &Snapshots) {
        let error = snapshots.requests.iter().rev().find_map(|request| request.error.as_deref());
        let reason = format!(
            "job {} keeps running, because its savepoint failed: {}",
            current.job,
            error.unwrap_or_default()
        );
        (self.record.suspended, self.record.deleting, current.failed_stops) = (false, None, 0);
        self.fail(self.record.desired, &reason, Some(current.generation));
    }

    /// Stores a cancel request. If the job has no owner, the scheduler ends it.
    fn cancel(&self, current: &mut CurrentJob, job: &Stored<Job>) -> Result<Steps, Rejection> {
        let key = JobCancelKey::new(&current.job);
        current.stopping = true;
        if self.view.created_at(&key)?.is_some() {
            return Ok(Steps::new());
        }
        let reason = format!("stopped by deployment {}", self.name);
        let intent =
            CancelIntent { reason, at_ms: self.tick.now_ms, force: false, extra: Default::default() };
        let steps = Steps::new().unchanged(&JobKey::new(&current.job), job).absent(&key);
        Ok(steps.put(&key, &intent).wake_node(&current.job, job))
    }
}
