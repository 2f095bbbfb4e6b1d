//! Records the end of a deployment's job: the state that it left, and whether its generation has failed.

use crate::deployments::draft::Draft;
use crate::deployments::timers::{FIRST_BACKOFF_MS, MAX_BACKOFF_MS, backoff_ms};
use crate::jobs::{Continuation, MissingSnapshot, NEWEST_STATE, Restart, continuation};
use crate::keys::NewestStateKey;
use crate::record::{CurrentJob, Exit, FailedOn, Job, JobState, SavedState, SnapshotAction, keep_last};
use crate::rejection::Rejection;

const MAX_UNCONFIRMED: usize = 4;
/// A job that Flink has lost says little about its generation, unless that keeps happening.
const MAX_LOST: u32 = 2;

impl Draft<'_> {
    /// Forgets a job that has ended, or whose record is gone.
    pub(crate) fn conclude(&mut self, mut current: CurrentJob, job: Option<Job>) -> Result<(), Rejection> {
        let Some(mut job) = job else {
            self.lose_state(&current, format!("the record of job {} is gone", current.job));
            self.note_unconfirmed(&current);
            return Ok(());
        };
        if job.is_application() && !current.phase.is_confirming() {
            self.view
                .readable(&NewestStateKey(current.job.clone()))?
                .inspect(|state| job.note_newest_state(state));
        }
        let (snapshots, phase, is_on_flink) =
            (job.snapshots.clone(), current.phase, self.record.is_on_flink());
        self.record_results(&mut current, &snapshots);
        self.observe_scaling(&current, &job);
        self.info(&format!("job {} is {}", current.job, job.state.as_str()));
        if !snapshots.confirmed && is_on_flink && job.attempt > 0 {
            self.note_unconfirmed(&current);
        }
        // An attempt whose node was lost may have run a little longer than its lease, by another clock.
        self.record.retry_at_ms =
            if job.ended_cleanly() || is_on_flink { 0 } else { self.tick.now_ms + FIRST_BACKOFF_MS };
        if phase.is_confirming() {
            self.record.distrust_state(Some(current.generation));
            return Ok(());
        }
        let is_rejected = job.tracking.rejection.is_some();
        let has_finished = is_on_flink
            && job.state == JobState::Finished
            && !(snapshots.stopped || job.has_unsettled_stop() || is_rejected);
        if !phase.is_healthy() && (has_finished || snapshots.latest().is_some()) {
            self.mark_healthy(&mut current);
        }
        if is_on_flink {
            self.take_state(&current, &job, has_finished);
        }
        // The owner stops a job that could not otherwise leave a draining node.
        let has_moved =
            snapshots.requests.iter().any(|it| it.action == SnapshotAction::Stop && it.savepoint.is_some());
        if has_finished {
            self.record.finished = Some(current.generation);
        } else if !phase.is_stopping() && !has_moved {
            match self.missing_own_state(&current, &job) {
                Some(reason) => self.block(reason),
                None => self.back_off(&current, &job),
            }
        }
        Ok(())
    }

    fn take_state(&mut self, current: &CurrentJob, job: &Job, has_finished: bool) {
        let id = &current.job;
        match continuation(job, Restart::Successor) {
            Continuation::Snapshot(path) => {
                path.into_iter().for_each(|path| self.record.state = SavedState::at(path))
            }
            Continuation::Lost(_) if has_finished => {
                self.record.state =
                    SavedState::Missing(format!("job {id} has finished, and left no checkpoint"));
            }
            Continuation::Lost(reason) if job.has_unsettled_stop() => {
                self.lose_state(current, format!("job {id} {reason} savepoint-{}-*", &id.as_str()[..6]));
            }
            Continuation::Lost(reason) => self.lose_state(current, format!("job {id} {reason}")),
            Continuation::Origin => {
                let tracking = job.tracking.clone();
                let is_known =
                    job.snapshots.confirmed || tracking.is_searched || tracking.rejection.is_some();
                // The plugin records an application's state before its job runs, which would have made that known.
                let was_started = job.is_created() || (!job.is_application() && job.main_starts() > 0);
                let may_have_run = current.phase.is_healthy() || (was_started && !is_known);
                if self.record.state == SavedState::Empty && may_have_run {
                    let cause =
                        tracking.rejection.map(|reason| format!(" {reason}, and")).unwrap_or_default();
                    self.block(format!("job {id}{cause} has left no known checkpoint or savepoint"));
                }
            }
        }
    }

    /// Also drops a user's choice that this job has used, because that is older than what the job may have left.
    fn lose_state(&mut self, current: &CurrentJob, reason: String) {
        self.record.start.take_if(|(from, _)| *from <= current.generation);
        self.block(reason);
    }

    fn block(&mut self, reason: String) {
        if self.record.is_stateful() && self.record.start.is_none() {
            self.warn(&format!("the state is missing: {reason}"));
        }
        self.record.state = SavedState::Missing(reason);
    }

    fn note_unconfirmed(&mut self, current: &CurrentJob) {
        self.record.unconfirmed.push(current.job.clone());
        keep_last(&mut self.record.unconfirmed, MAX_UNCONFIRMED);
    }

    /// Returns a reason if Flink did not find the deployment's own state, which is no fault of the generation.
    fn missing_own_state(&self, current: &CurrentJob, job: &Job) -> Option<String> {
        let cause = job.exit.as_ref().and_then(Exit::missing_snapshot);
        let is_own =
            !current.phase.is_healthy() && self.record.start.is_none() && current.from == self.record.state;
        let (SavedState::At { path, .. }, Some(cause), true) = (&current.from, cause, is_own) else {
            return None;
        };
        Some(match cause {
            _ if path != NEWEST_STATE => format!("Flink cannot find {path}"),
            MissingSnapshot::InStateDirectory(cause) => {
                format!("the store was restored from a backup, and {cause}")
            }
            MissingSnapshot::AtPath(cause) => format!(
                "the store was restored from a backup, and Flink cannot find the newest state: {cause}"
            ),
        })
    }

    /// Handles an end that the deployment has not asked for.
    fn back_off(&mut self, current: &CurrentJob, job: &Job) {
        let exit = job.exit.clone().unwrap_or_default();
        let code =
            exit.code.filter(|_| job.spec.engine.is_process()).map(|code| format!(" with exit code {code}"));
        let reason = match job.tracking.rejection.clone() {
            Some(reason) => format!("job {} {reason}", current.job),
            None => format!(
                "job {} is {}{}: {}",
                current.job,
                job.state.as_str(),
                code.unwrap_or_default(),
                exit.text
            ),
        };
        let reason = reason.trim_end().trim_end_matches(':');
        if exit.is_loss_of_job() && self.record.failures < MAX_LOST {
            self.note_failure(reason);
        } else {
            self.fail(current.generation, reason, self.record.stable);
        }
        self.note_restart(self.tick.now_ms, reason);
        // A job that has run for longer than the longest backoff starts a new count.
        let has_lasted = self.is_past(self.timers.since(current.admitted_at_ms) + MAX_BACKOFF_MS);
        let record = &mut self.record;
        let is_in_a_row = !(current.phase.is_healthy() && has_lasted);
        record.failed_on = if is_in_a_row { FailedOn::after(job) } else { FailedOn::default() };
        if record.desired == current.generation {
            record.failures = if is_in_a_row { record.failures.saturating_add(1) } else { 1 };
            record.retry_at_ms = self.tick.now_ms + backoff_ms(record.failures);
        }
    }
}
