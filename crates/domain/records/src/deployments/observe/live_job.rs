//! Decides whether a deployment's live job is healthy, or has failed to become so.

use super::interruptions::why_down;
use crate::deployments::draft::Draft;
use crate::deployments::timers::Moment;
use crate::deployments::validate::WITHOUT_CHECKPOINTS;

use crate::record::{
    Activity, CurrentJob, FailedOn, GenerationVerdict, Job, JobPhase, JobState, SavedState, WaitCause,
};

/// A generation whose first job stays RESTARTING for this long has failed.
const RESTARTING_TIMEOUT_MS: u64 = 30_000;
/// After a restore, a job is known to be alive once its new owner has had this long to report otherwise.
const CONFIRM_AFTER_MS: u64 = 10_000;

impl Draft<'_> {
    /// Records what the job's record shows.
    pub(crate) fn observe(&mut self, current: &mut CurrentJob, job: &Job) {
        self.record_results(current, &job.snapshots);
        self.note_interruptions(&current.job, job);
        self.note_activity(current, job);
        if let Some(line) = job.application().and_then(|application| application.version.clone()) {
            self.update_generation(current.generation, |generation| generation.flink_line = Some(line));
        }
        match current.phase {
            JobPhase::Confirming { was_healthy } => match self.confirmed_at(current, job) {
                Some(moment) if self.is_past(moment) => {
                    self.info(&format!("job {} has kept running through the restore", current.job));
                    current.phase = JobPhase::active(was_healthy);
                }
                Some(moment) => self.wake_at(moment),
                None => {}
            },
            JobPhase::Starting | JobPhase::Stopping { was_healthy: false } => self.judge(current, job),
            JobPhase::Running | JobPhase::Stopping { was_healthy: true } => {}
        }
        self.observe_scaling(current, job);
    }

    fn note_activity(&mut self, current: &mut CurrentJob, job: &Job) {
        let activity = match (job.state, job.wait_cause()) {
            (JobState::Running, None) => Activity::Running,
            (JobState::Running, Some(WaitCause::Restore)) => Activity::Restoring,
            (JobState::Restarting, _) => Activity::Restarting,
            // A job whose every attempt fails at once is never created.
            (JobState::Initializing, _) if job.spec.engine.is_process() && job.failures > 0 => {
                Activity::Restarting
            }
            // A restart passes through other states.
            _ if current.activity == Activity::Restarting => Activity::Restarting,
            _ => Activity::Waiting,
        };
        if activity == current.activity {
            return;
        }
        (current.activity, current.activity_since_ms) = (activity, self.tick.now_ms);
        if activity == Activity::Restarting && !job.scaling.status.is_rescaling && !is_rescaling(job) {
            let cause = why_down(job).map(|cause| format!(": {cause}")).unwrap_or_default();
            self.warn(&format!("job {} is restarting{cause}", current.job));
            // The failure of an earlier upgrade would be taken for the cause.
            self.record.failure.take_if(|_| current.phase == JobPhase::Running);
        }
    }

    /// Returns when a job counts as having survived a restore of the store, or `None` while nothing shows that it has.
    /// Only a session cluster can have kept a job. An application would start from the backup's checkpoint.
    fn confirmed_at(&self, current: &CurrentJob, job: &Job) -> Option<Moment> {
        let is_on_cluster = matches!(current.activity, Activity::Running | Activity::Restoring)
            || job.wait_cause() == Some(WaitCause::FlinkRestart);
        let attempt = job.attempts.last()?;
        let is_after_restore = attempt.epoch > self.record.restore_revision(job);
        (!job.is_application() && is_on_cluster && is_after_restore)
            .then(|| self.timers.since(attempt.started_at_ms) + CONFIRM_AFTER_MS)
    }

    /// Marks a job that is not healthy yet as healthy, or fails its generation at the deadline.
    fn judge(&mut self, current: &mut CurrentJob, job: &Job) {
        let is_counting_time = is_timed(job)
            && current.activity == Activity::Running
            && job.is_verified()
            && job.tracking.rejection.is_none();
        let healthy_at =
            self.timers.since(current.activity_since_ms) + self.record.policy.healthy_after.millis();
        if is_counting_time {
            self.wake_at(healthy_at);
        }
        let has_worked = (is_counting_time && self.is_past(healthy_at)) || job.snapshots.latest().is_some();
        if has_worked && !is_rescaling(job) {
            self.mark_healthy(current);
            if is_timed(job) && job.keeps_state() {
                self.warn(&format!("job {} takes no checkpoints, so {WITHOUT_CHECKPOINTS}", current.job));
            }
        } else if self.record.is_pending(current.generation) && !current.phase.is_stopping() {
            self.fail_if_overdue(current, job);
        }
    }

    fn fail_if_overdue(&mut self, current: &CurrentJob, job: &Job) {
        let timeout = self.record.policy.health_timeout;
        let needed_ms = if is_timed(job) {
            self.record.policy.healthy_after.millis()
        } else {
            job.snapshots.interval_ms.unwrap_or(0).saturating_mul(2)
        };
        let deadline = self.restored_by(current, job) + timeout.millis() + needed_ms;
        let restarting_deadline = match current.activity {
            Activity::Restarting => self.timers.since(current.activity_since_ms) + RESTARTING_TIMEOUT_MS,
            _ => Moment::NEVER,
        };
        let problem = if self.is_past(restarting_deadline) {
            "keeps restarting".to_owned()
        } else if !self.is_past(deadline) {
            return self.wake_at(deadline.min(restarting_deadline));
        } else if current.activity == Activity::Restoring && has_state(current, job) {
            "did not start within its restore-timeout and health-timeout".to_owned()
        } else {
            format!("did not become healthy within the health-timeout of {timeout}")
        };
        let cause = job.wait_or_failure().unwrap_or(if is_rescaling(job) {
            "it has not reached its new parallelism"
        } else if is_timed(job) {
            "it does not keep running"
        } else {
            "no checkpoint has completed"
        });
        self.record.failed_on = FailedOn::after(job);
        self.fail(current.generation, &format!("job {} {problem}: {cause}", current.job), self.record.stable);
    }

    /// Returns the time from which `health-timeout` counts: the end of the restore, within `restore-timeout`.
    fn restored_by(&self, current: &CurrentJob, job: &Job) -> Moment {
        let admitted = self.timers.since(current.admitted_at_ms);
        let latest = admitted + self.record.policy.restore_timeout_ms();
        match current.activity {
            _ if !has_state(current, job) => admitted,
            Activity::Restoring => latest,
            _ => self.timers.since(current.activity_since_ms).clamp(admitted, latest),
        }
    }

    /// Makes the job's generation the stable one. That also withdraws a rollback, because the state has moved on.
    pub(super) fn mark_healthy(&mut self, current: &mut CurrentJob) {
        current.phase = if current.phase.is_stopping() {
            JobPhase::Stopping { was_healthy: true }
        } else {
            JobPhase::Running
        };
        self.info(&format!("job {} of generation {} is healthy", current.job, current.generation));
        self.update_generation(current.generation, |generation| {
            generation.verdict = GenerationVerdict::Healthy
        });
        let record = &mut self.record;
        record.stable = Some(current.generation);
        record.desired = record.desired.max(current.generation);
        record.state = current.from.clone();
        record.failure = None;
        record.failed_on = FailedOn::default();
        record.start.take_if(|(from, _)| *from <= current.generation);
    }
}

/// True if the job's tasks have state to restore, which after a rescale is the job's own.
fn has_state(current: &CurrentJob, job: &Job) -> bool {
    current.from != SavedState::Empty || job.snapshots.checkpoint.is_some()
}

/// True if the job takes no checkpoints, so that only running for `healthy-after` shows that it works.
fn is_timed(job: &Job) -> bool {
    job.spec.engine.is_process() || job.snapshots.interval_ms == Some(0)
}

fn is_rescaling(job: &Job) -> bool {
    job.application().is_some_and(|application| application.running_parallelism != job.spec.parallelism)
}
