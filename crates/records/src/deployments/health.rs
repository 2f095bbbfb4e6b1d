//! Decides whether a deployment's live job is healthy, or has failed to become so.

use super::reconcile::Step;
use crate::record::{Activity, CurrentJob, Job, JobState, Verdict};

/// A generation whose first job keeps restarting for this long has failed.
const RESTART_LOOP_MS: u64 = 30_000;
/// After a restore, a job is known to be alive once its new owner has reported nothing else for this long.
const CONFIRM_AFTER_MS: u64 = 10_000;

impl Step<'_> {
    /// Records what the job's record shows.
    pub(super) fn observe(&mut self, current: &mut CurrentJob, job: &Job) {
        let snapshots = job.snapshots();
        self.record_results(current, &snapshots);
        let activity = match job.state {
            JobState::Running if job.waiting.is_none() => Activity::Running,
            JobState::Restarting => Activity::Restarting,
            // A restart loop passes through other states.
            _ if current.activity == Activity::Restarting => Activity::Restarting,
            _ => Activity::Waiting,
        };
        if activity != current.activity {
            (current.activity, current.activity_since_ms) = (activity, self.tick.now_ms);
        }
        if self.record.maybe_stale {
            let adopted_ms =
                job.attempts.last().map(|it| it.started_at_ms).filter(|at| *at >= self.record.restored_at_ms);
            let is_alive = adopted_ms.is_some_and(|at| self.has_reached(at + CONFIRM_AFTER_MS));
            self.record.maybe_stale = !is_alive || activity == Activity::Waiting;
            return;
        }
        if current.healthy {
            return;
        }
        let (policy, since_ms) = (self.record.policy.clone(), current.activity_since_ms);
        let is_timed = job.spec.engine.is_process() || snapshots.interval_ms == Some(0);
        let has_run = is_timed
            && activity == Activity::Running
            && self.has_reached(since_ms + policy.healthy_after.millis());
        let is_rescaling = job.application().is_some_and(|it| it.running_parallelism != job.spec.parallelism);
        if !is_rescaling && (has_run || snapshots.latest().is_some()) {
            return self.mark_healthy(current);
        }
        if !self.is_pending(current.generation) || current.stopping {
            return;
        }
        let needed_ms = if is_timed {
            policy.healthy_after.millis()
        } else {
            snapshots.interval_ms.unwrap_or(0).saturating_mul(2)
        };
        let deadline_ms = (current.admitted_at_ms + policy.health_timeout.millis()).saturating_add(needed_ms);
        let problem = if activity == Activity::Restarting && self.has_reached(since_ms + RESTART_LOOP_MS) {
            "keeps restarting".to_owned()
        } else if self.has_reached(deadline_ms) {
            format!("did not become healthy within the health-timeout of {}", policy.health_timeout)
        } else {
            return;
        };
        let cause = job.waiting.as_deref().unwrap_or(if is_rescaling {
            "it has not reached its new parallelism"
        } else if is_timed {
            "it does not keep running"
        } else {
            "no checkpoint has completed"
        });
        self.fail(current.generation, &format!("job {} {problem}: {cause}", current.job), self.record.stable);
    }

    /// Makes the job's generation the stable one. That also withdraws a rollback, because the state has moved on.
    pub(super) fn mark_healthy(&mut self, current: &mut CurrentJob) {
        current.healthy = true;
        self.set_verdict(current.generation, Verdict::Healthy);
        let record = &mut self.record;
        (record.stable, record.desired) = (Some(current.generation), record.desired.max(current.generation));
        (record.state, record.failure) = (current.from.clone(), None);
        record.start.take_if(|(from, _)| *from <= current.generation);
    }
}
