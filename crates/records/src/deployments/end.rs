//! Records the end of a deployment's job: the state that it left, and whether its generation has failed.

use super::reconcile::Step;
use crate::record::{CurrentJob, Job, JobState, SavedState, SnapshotAction, Snapshots, keep_last};

/// The number of later checkpoints that are tried if the recorded one is gone. Flink deletes a checkpoint when the next
/// one completes, and the record lags a few seconds behind.
const MAX_PROBES: u32 = 5;
const MAX_UNCONFIRMED: usize = 4;
/// A job that Flink has lost says little about its generation, unless that keeps happening.
const MAX_LOST: u32 = 2;
const FIRST_BACKOFF_MS: u64 = 1_000;
/// Also the time after which a job's failure no longer counts as one in a row.
const MAX_BACKOFF_MS: u64 = 300_000;

/// Flink's messages for a snapshot that does not exist.
const NOT_FOUND: [&str; 2] = ["Cannot find checkpoint or savepoint", "Cannot find meta data file"];

/// Returns the path to try for a snapshot after `probes` were not found. Only a checkpoint has predictable successors.
pub(super) fn probed(path: &str, probes: u32) -> Option<String> {
    if probes == 0 {
        return Some(path.to_owned());
    }
    let (directory, id) = path.rsplit_once("/chk-").filter(|_| probes <= MAX_PROBES)?;
    Some(format!("{directory}/chk-{}", id.parse::<u64>().ok()?.checked_add(probes.into())?))
}

impl Step<'_> {
    /// Forgets a job that has ended, or whose record is gone.
    pub(super) fn conclude(&mut self, mut current: CurrentJob, job: Option<&Job>) {
        let Some(job) = job else {
            self.lose_state(&current, format!("the record of job {} is gone", current.job));
            return self.note_unconfirmed(&current);
        };
        let snapshots = job.snapshots();
        self.record_results(&mut current, &snapshots);
        let is_in_doubt = !snapshots.confirmed
            && snapshots.pending().is_some_and(|it| it.action == SnapshotAction::Stop && it.started);
        let has_finished = self.record.is_on_flink()
            && job.state == JobState::Finished
            && !snapshots.stopped
            && !is_in_doubt;
        if !current.healthy && (has_finished || snapshots.latest().is_some()) {
            self.mark_healthy(&mut current);
        }
        if !snapshots.confirmed && self.record.is_on_flink() && job.attempt > 0 {
            self.note_unconfirmed(&current);
        }
        if is_in_doubt {
            let prefix = &current.job.as_str()[..6];
            let reason = format!(
                "Flink lost job {} while it was stopping, perhaps with a savepoint savepoint-{prefix}-*",
                current.job
            );
            self.lose_state(&current, reason);
        } else if self.record.is_on_flink() {
            self.take_state(&current, job, &snapshots);
        }
        // An attempt whose node was lost may have run a little longer than its lease, by another clock.
        self.record.retry_at_ms = if job.ended_cleanly() || self.record.is_on_flink() {
            0
        } else {
            self.tick.now_ms + FIRST_BACKOFF_MS
        };
        if has_finished {
            self.record.finished = Some(current.generation);
        } else if !current.stopping && !self.probe(&current, job) {
            self.back_off(&current, job);
        }
    }

    fn take_state(&mut self, current: &CurrentJob, job: &Job, snapshots: &Snapshots) {
        let id = &current.job;
        match snapshots.latest().map(|latest| (latest.id, latest.path.clone())) {
            Some((_, Some(path))) => self.record.state = SavedState::At { path, probes: 0 },
            Some((number, None)) => {
                self.lose_state(current, format!("Flink has not retained checkpoint {number} of job {id}"))
            }
            None if self.record.state == SavedState::Empty
                && (current.healthy || (job.attempt > 0 && !snapshots.confirmed)) =>
            {
                self.record.state =
                    SavedState::Missing(format!("job {id} has left no known checkpoint or savepoint"));
            }
            None => {}
        }
    }

    /// Also drops a user's choice that this job has used, because that is older than what the job may have left.
    fn lose_state(&mut self, current: &CurrentJob, reason: String) {
        self.record.state = SavedState::Missing(reason);
        self.record.start.take_if(|(from, _)| *from <= current.generation);
    }

    fn note_unconfirmed(&mut self, current: &CurrentJob) {
        self.record.unconfirmed.push(current.job.clone());
        keep_last(&mut self.record.unconfirmed, MAX_UNCONFIRMED);
    }

    /// True if Flink did not find the deployment's own state, which is no fault of the generation.
    fn probe(&mut self, current: &CurrentJob, job: &Job) -> bool {
        let is_not_found =
            job.exit.as_ref().is_some_and(|exit| NOT_FOUND.iter().any(|sign| exit.text.contains(sign)));
        let is_own = !current.healthy && self.record.start.is_none() && current.from == self.record.state;
        let (SavedState::At { path, probes }, true) = (&current.from, is_not_found && is_own) else {
            return false;
        };
        self.record.state = match probed(path, probes + 1) {
            Some(_) => SavedState::At { path: path.clone(), probes: probes + 1 },
            None => SavedState::Missing(format!("Flink cannot find {path}")),
        };
        true
    }

    /// Handles an end that the deployment has not asked for.
    fn back_off(&mut self, current: &CurrentJob, job: &Job) {
        let exit = job.exit.clone().unwrap_or_default();
        let code =
            exit.code.filter(|_| job.spec.engine.is_process()).map(|code| format!(" with exit code {code}"));
        let reason = format!(
            "job {} is {}{}: {}",
            current.job,
            job.state.as_str(),
            code.unwrap_or_default(),
            exit.text
        );
        let reason = reason.trim_end().trim_end_matches(':');
        let is_lost = matches!(exit.class.as_deref(), Some("OUTCOME_UNKNOWN" | "ENGINE_FORGOT"));
        if is_lost && self.record.failures < MAX_LOST {
            self.note_failure(reason);
        } else {
            self.fail(current.generation, reason, self.record.stable);
        }
        let (record, now_ms) = (&mut self.record, self.tick.now_ms);
        if record.desired == current.generation {
            let is_in_a_row = !current.healthy || now_ms < current.admitted_at_ms + MAX_BACKOFF_MS;
            record.failures = if is_in_a_row { record.failures.saturating_add(1) } else { 1 };
            record.retry_at_ms =
                now_ms + MAX_BACKOFF_MS.min(FIRST_BACKOFF_MS << (record.failures - 1).min(16));
        }
    }
}
