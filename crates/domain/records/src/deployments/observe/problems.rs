//! Keeps the problems of a deployment current for its whole life.
//!
//! The owner of a Flink job records what only samples show ([`crate::progress`]). This module adds what the records
//! show, and notes each change as an event.

use super::interruptions::{Interruption, why_down};
use crate::deployments::draft::Draft;
use crate::deployments::timers::Moment;
use crate::record::{
    Activity, Deployment, Goal, Job, JobKind, JobState, Problem, ProblemKind, RecentRestarts, WaitReason,
    root_cause,
};

/// How long a generation that has been healthy may be without a running job.
const DOWN_GRACE_MS: u64 = 60_000;

impl Draft<'_> {
    /// Brings the record's problems up to date. `job` is its live job, and `stored` the record before the step.
    pub(crate) fn assess(&mut self, job: Option<&Job>, stored: &Deployment) {
        let before = std::mem::take(&mut self.record.health.problems);
        let record = &self.record;
        if record.current.is_none() && (record.goal != Goal::Run || record.finished == Some(record.desired)) {
            self.record.health.down_since_ms = None;
            return;
        }
        let earlier = |kind: ProblemKind| before.iter().find(|problem| problem.kind == kind);
        let mut problems = job.map(|job| job.problems.clone()).unwrap_or_default();
        // A new job ends a stall only with its first checkpoint.
        if !record.current.as_ref().is_some_and(|current| current.phase.is_healthy()) {
            problems.extend(earlier(ProblemKind::StalledCheckpoints).cloned());
        }
        let savepoint_failure =
            record.savepoint_failure.as_deref().filter(|_| record.policy.savepoint_interval.is_some());
        problems.extend(savepoint_failure.map(|failure| {
            Problem::new(ProblemKind::FailingSavepoints, self.tick.now_ms, root_cause(failure))
        }));
        // Only a restart begins a loop. Otherwise two dispatchers whose times differ slightly would end and begin it in turn.
        let restart_loop = self.restart_loop(job);
        let has_restarted = self.record.health.recent != stored.health.recent;
        problems.extend(restart_loop.filter(|_| has_restarted || earlier(ProblemKind::Restarts).is_some()));
        problems.extend(self.outage(job, earlier(ProblemKind::NotRunning).is_some()));
        problems.sort_by_key(|problem| *problem.kind);
        problems.dedup_by_key(|problem| *problem.kind);
        for problem in &mut problems {
            match earlier(*problem.kind) {
                Some(known) => problem.since = known.since,
                None => self.warn(&format!("{}: {}", problem.kind.summary(), problem.cause)),
            }
        }
        for known in before.iter().filter(|known| problems.iter().all(|problem| problem.kind != known.kind)) {
            self.info(&format!("resolved: {}", known.kind.summary()));
        }
        if problems.iter().all(|problem| problem.kind != ProblemKind::StalledCheckpoints) {
            self.record.health.unrestartable_job = None;
        }
        self.record.health.problems = problems;
    }

    /// Counts a start of the deployment's job that no user has requested.
    pub(crate) fn note_restart(&mut self, at_ms: u64, cause: &str) {
        self.timers.start(at_ms, 0);
        let health = &mut self.record.health;
        health.restarts += 1;
        health.recent.push(at_ms);
        health.restart_cause = Problem::new(ProblemKind::Restarts, at_ms, root_cause(cause)).cause;
    }

    fn restart_loop(&mut self, job: Option<&Job>) -> Option<Problem> {
        // A job on a session cluster keeps running through the attempts of its owners.
        let job = job.filter(|job| job.kind != JobKind::SessionJob);
        if let Some((job, id)) = job.zip(self.record.job().cloned()) {
            let counted = self.record.health.counted_attempt.as_ref().filter(|(counted, _)| *counted == id);
            let counted = counted.map_or(0, |(_, number)| *number);
            let restarts = job.attempts.iter().filter(|attempt| !attempt.not_started).skip(1);
            for attempt in restarts.filter(|attempt| attempt.number > counted) {
                self.record.health.counted_attempt = Some((id.clone(), attempt.number));
                let interruption = Interruption::before(job, attempt.number);
                if interruption.as_ref().is_some_and(Interruption::is_drain) {
                    // It is a restart, but no sign of a fault.
                    self.record.health.restarts += 1;
                    continue;
                }
                let interruption = interruption.map(|it| it.cause());
                let failure = job.last_failure.as_ref().map(|exit| exit.text.as_str());
                let cause = interruption.as_deref().or(failure).filter(|text| !text.is_empty());
                let cause =
                    cause.unwrap_or("its process has exited, or its node was lost, restarted or drained");
                self.note_restart(attempt.started_at_ms.min(self.tick.now_ms), cause);
            }
        }
        let (dates, mut moments) = (self.record.health.recent.times_ms(), RecentRestarts::default());
        dates.iter().for_each(|date_ms| moments.push(self.timers.since(*date_ms).0));
        let (since_ms, until) = (*dates.first()?, Moment(moments.as_loop()?.1));
        self.wake_at(until);
        (!self.is_past(until))
            .then(|| Problem::new(ProblemKind::Restarts, since_ms, &self.record.health.restart_cause))
    }

    fn outage(&mut self, job: Option<&Job>, is_reported: bool) -> Option<Problem> {
        let activity = self.record.current.as_ref().map(|current| current.activity);
        // The stages of a batch job wait for each other's slots.
        let is_running_batch = job.is_some_and(|job| {
            job.state == JobState::Running
                && job.tracking.backend.as_ref().is_some_and(|backend| backend.is_batch)
        });
        // Flink calls a new job RUNNING before any TaskManager has registered. That does not end an outage.
        let is_unproven = is_reported
            && job.and_then(Job::application).is_some_and(|application| !application.has_had_task_manager)
            && !self.record.current.as_ref().is_some_and(|current| current.phase.is_healthy());
        if (activity == Some(Activity::Running) && !is_unproven) || is_running_batch {
            self.record.health.down_since_ms = None;
            return None;
        }
        let since_ms = *self.record.health.down_since_ms.get_or_insert(self.tick.now_ms);
        let (record, policy) = (&self.record, &self.record.policy);
        let grace_ms = match activity {
            _ if is_reported || record.missing_state(self.name).is_some() => 0,
            _ if !record.is_pending(record.desired) => DOWN_GRACE_MS,
            Some(Activity::Restoring) => policy.restore_timeout_ms(),
            _ => policy.health_timeout.millis(),
        };
        let waiting = record.waits_for(self.name);
        let failure = || record.failure.as_deref().map(root_cause);
        let of_job = || {
            job.and_then(why_down).map(|reason| WaitReason::from_stored_text(root_cause(&reason)).message())
        };
        let cause = waiting.or_else(of_job).or_else(|| failure().map(Into::into));
        let cause = cause.unwrap_or_else(|| "its job is starting".to_owned());
        let due = if grace_ms == 0 { Moment::PAST } else { self.timers.since(since_ms) + grace_ms };
        self.wake_at(due);
        self.is_past(due).then(|| Problem::new(ProblemKind::NotRunning, since_ms, &cause))
    }
}
