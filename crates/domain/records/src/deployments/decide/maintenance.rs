//! Decides what is due for a job that stays: a restart after a stall, the deletion of a savepoint, or a periodic savepoint.

use crate::deployments::decision::{JobDecision, Maintenance, Preparation};
use crate::deployments::situation::Situation;
use crate::deployments::timers::{Moment, last_savepoints};
use crate::jobs::{Restart, continuation};
use crate::names::JobId;
use crate::record::{Activity, CurrentJob, Job, JobPhase, SavedState, StartFrom};

const DISPOSAL_RETRY_MS: u64 = 60_000;

/// A decision that applies from a time on.
struct Task {
    due: Moment,
    decision: JobDecision,
}

impl Situation<'_> {
    /// Returns the first task that is due, or else when the next one is.
    pub(super) fn maintain(&self, current: &CurrentJob, job: &Job) -> JobDecision {
        let mut tasks = Vec::from_iter(self.restart_after_stall(current, job));
        if current.phase == JobPhase::Running
            && current.activity == Activity::Running
            && self.record.is_on_flink()
        {
            // A deletion goes first, or savepoints that take longer than their interval would never be deleted.
            tasks.extend(self.disposals(current));
            tasks.extend(self.periodic_savepoint(current, job));
        }
        let until = tasks.iter().map(|task| task.due).chain(self.capacity_recheck(current, job)).min();
        match tasks.into_iter().find(|task| self.is_past(task.due)) {
            Some(task) => task.decision,
            None => JobDecision::Keep(Maintenance::Nothing { until }),
        }
    }

    fn restart_after_stall(&self, current: &CurrentJob, job: &Job) -> Option<Task> {
        let after = self.record.policy.restart_after_stall?;
        let stall = self.stall_of(job)?;
        // Tasks that wait for slots or load their state would only begin again. A new generation has its health-timeout.
        let is_eligible = matches!(current.activity, Activity::Running | Activity::Restarting)
            && !current.phase.is_stopping()
            && !self.record.is_pending(current.generation);
        if !is_eligible {
            return None;
        }
        let decision = if !(self.record.is_stateful() && restart_loses_state(job)) {
            JobDecision::Keep(Maintenance::RestartStalled { after, cause: stall.cause })
        } else if self.record.health.unrestartable_job.as_ref() != Some(&current.job) {
            JobDecision::Prepare(Preparation::WarnOfUnrestartable(current.job.clone()))
        } else {
            return None;
        };
        let checkpoint_ms = job.snapshots.checkpoint.as_ref().map(|checkpoint| checkpoint.completed_at);
        let dates = [stall.since, current.activity_since_ms].into_iter().chain(checkpoint_ms);
        let stalled = dates.map(|date_ms| self.timers.since(date_ms)).max()?;
        Some(Task { due: stalled + after.millis(), decision })
    }

    fn periodic_savepoint(&self, current: &CurrentJob, job: &Job) -> Option<Task> {
        let interval = self.record.policy.savepoint_interval?;
        let last = last_savepoints(self.record, Some(job)).map(|date_ms| self.timers.since(date_ms)).max();
        let due = last.unwrap_or(self.timers.since(current.admitted_at_ms)) + interval.millis();
        Some(Task { due, decision: JobDecision::Keep(Maintenance::TakeSavepoint) })
    }

    /// Returns the deletions of the savepoints beyond `savepoint-keep`, oldest first.
    fn disposals(&self, current: &CurrentJob) -> Vec<Task> {
        let Some(keep) = self.record.policy.savepoint_keep else { return Vec::new() };
        let own = self.record.savepoints.iter().filter(|savepoint| !savepoint.manual);
        let surplus = own.clone().count().saturating_sub(keep as usize);
        own.take(surplus)
            .filter(|savepoint| {
                !self.needs(&savepoint.path, current) && !is_of_other_run(&savepoint.path, current)
            })
            .map(|savepoint| Task {
                due: savepoint
                    .disposal_failed_at
                    .map_or(Moment::PAST, |at_ms| self.timers.since(at_ms) + DISPOSAL_RETRY_MS),
                decision: JobDecision::Keep(Maintenance::DeleteSavepoint(savepoint.path.clone())),
            })
            .collect()
    }

    /// The savepoint that the job started from is needed for as long as the job runs.
    fn needs(&self, savepoint: &str, current: &CurrentJob) -> bool {
        let is_same = |path: &str| directory_name(path) == directory_name(savepoint);
        [&self.record.state, &current.from]
            .iter()
            .any(|state| matches!(state, SavedState::At { path, .. } if is_same(path)))
            || matches!(&self.record.start, Some((_, StartFrom::Savepoint(path))) if is_same(path))
    }
}

fn restart_loses_state(job: &Job) -> bool {
    let snapshots = &job.snapshots;
    [Restart::Cancellation, Restart::Move].iter().any(|restart| continuation(job, *restart).is_lost())
        || (snapshots.latest().is_none() && job.spec.savepoint_path.is_none())
        // The next job would start from the checkpoint, which is older than that savepoint (P9).
        || snapshots.latest() != snapshots.checkpoint.as_ref()
}

/// True for a savepoint that an adopted application has left in its run's directory, where no later job can write.
fn is_of_other_run(path: &str, current: &CurrentJob) -> bool {
    let parts: Vec<_> = path.rsplit('/').skip(1).take(3).collect();
    matches!(parts[..], ["savepoints", job, "runs"] if job != current.job.as_str() && job.parse::<JobId>().is_ok())
}

/// Returns the name of a savepoint's directory, which is random. Users spell the rest of a path in several ways.
fn directory_name(path: &str) -> &str {
    path.split('/').rfind(|part| !matches!(*part, "" | "_metadata")).unwrap_or(path)
}
