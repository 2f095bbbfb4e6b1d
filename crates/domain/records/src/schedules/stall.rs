//! Finds a run that no node can start, and replaces it once the schedule's `run` has changed.

use crate::keys::JobKey;
use crate::names::JobId;
use crate::record::{Job, JobState, ManualRun, Mark, Schedule, ScheduleEntry, ScheduleOutcome, Stall};
use crate::rejection::Rejection;
use crate::view::View;

/// Returns why a job has never started, unless it only waits for its turn.
pub fn why_stalled(job: &Job) -> Option<&str> {
    let is_unstarted = job.state == JobState::Initializing && job.attempt == 0 && job.placed.is_none();
    job.waiting.as_ref().filter(|reason| is_unstarted && !reason.cause().is_queued()).map(|reason| &**reason)
}

impl Schedule {
    /// Notes its oldest run that is stalled.
    pub(super) fn find_stall(&mut self, view: &View) -> Result<(), Rejection> {
        self.outdated = self.active_jobs().filter(|job| self.outdated.contains(job)).cloned().collect();
        self.stall = None;
        for entry in self.history.iter().filter(|entry| entry.outcome == ScheduleOutcome::Active) {
            let Some((job, trigger)) = entry.job.clone().zip(entry.trigger_id.clone()) else { continue };
            if let Some(reason) = view.readable(&JobKey::new(&job))?.as_deref().and_then(why_stalled) {
                self.stall =
                    Some(Stall { job, trigger, reason: reason.to_owned(), extra: Default::default() });
                break;
            }
        }
        Ok(())
    }

    /// True if it has noted a run that is stalled.
    pub fn is_stalled(&self) -> bool {
        self.stall.is_some()
    }

    /// Returns the stalled job that its next step replaces.
    pub fn job_to_replace(&self) -> Option<&JobId> {
        self.stall.as_ref().map(|stall| &stall.job).filter(|job| self.outdated.contains(job))
    }

    /// Queues another run for the due time of a stalled run that is being cancelled.
    pub(super) fn queue_again(&mut self, name: &str, stalled: &ScheduleEntry) -> Result<(), Rejection> {
        self.manual.push(ManualRun {
            due_ms: stalled.due,
            trigger: self.numbered_id(name, stalled.due)?,
            is_extra: stalled.is_extra,
            // A due time that had succeeded got the stalled run only on request.
            rerun: self.ledger.mark_of(&self.ledger.tables(), stalled.due) == Some(Mark::Finished),
            origin: Some(stalled.origin),
            by: stalled.by.clone(),
            extra: Default::default(),
        });
        (self.sequence, self.stall) = (self.sequence.wrapping_add(1), None);
        Ok(())
    }
}
