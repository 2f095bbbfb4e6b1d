//! Derives a run's state from its records. The REST API, the console and `metactl` all show this one result.

use crate::jobs::{JobView, readable_job};
use crate::keys::{JobKey, RunKey, RunTokenKey};
use crate::names::{JobId, TriggerId};
use crate::nodes::failing::{APPLICATIONS, FailingReconcilers, PLACEMENT, RUNS};
use crate::ownership::Owned;
use crate::record::{
    FailureCause, Hold, JobState, Phase, Run, RunOptions, RunResult, RunToken, TokenEnd, WaitReason,
};
use crate::rejection::Rejection;
use crate::view::View;

use super::{main_failure, shown_phase};

/// A run and its job at one revision. Each record may be missing, because they expire at different times.
#[derive(Debug, Clone)]
pub struct RunState {
    /// The id of the run's job.
    pub job_id: JobId,
    /// The run's record, until it expires or is deleted.
    pub run: Option<Run>,
    /// What remains of a completed or deleted run.
    pub token: Option<RunToken>,
    /// The job, if its record exists and is readable.
    pub job: Option<JobView>,
    /// Why the job's record is unreadable.
    pub job_error: Option<String>,
    /// What the job waits for or, without a job, what the run does.
    pub waiting: Option<String>,
}

/// Returns the job id in a run's record or, once that is gone, in its token. It never changes after admission, so the
/// job can be read in a second request. Scope: [`crate::Scope::run`].
pub fn job_of(view: &View, trigger: &TriggerId) -> Result<Option<JobId>, Rejection> {
    Ok(match view.get(&RunKey::new(trigger))? {
        Some(run) => Some(run.value.job),
        None => view.get(&RunTokenKey::new(trigger))?.map(|token| token.value.job),
    })
}

impl RunState {
    /// Reads a job and, with `trigger`, its run. Scope: the job, the run and, if the job is kept or awaits a
    /// reconciler, the nodes.
    pub fn read(
        view: &View,
        id: &JobId,
        trigger: Option<&TriggerId>,
        now_ms: u64,
    ) -> Result<Self, Rejection> {
        let (mut run, mut token) = (None, None);
        if let Some(trigger) = trigger {
            // An expired trigger id may have been reused for another job.
            run = view.readable(&RunKey::new(trigger))?.map(|it| it.value).filter(|it| it.job == *id);
            token = view.readable(&RunTokenKey::new(trigger))?.map(|it| it.value).filter(|it| it.job == *id);
        }
        let mut state = Self { token, ..Self::join(view, id, run, readable_job(view, id)?, now_ms) };
        let needed = state.awaited_reconcilers();
        if !needed.is_empty() {
            state.waiting = FailingReconcilers::of(view).explain(state.waiting, needed);
        }
        Ok(state)
    }

    /// Joins a run that is already parsed with its job. It reads neither the token nor the nodes. Scope: the job.
    pub fn of_run(view: &View, run: Run, now_ms: u64) -> Result<Self, Rejection> {
        let id = run.job.clone();
        Ok(Self::join(view, &id, Some(run), readable_job(view, &id)?, now_ms))
    }

    /// Returns the dispatchers' reconcilers that must take the next step.
    pub fn awaited_reconcilers(&self) -> &'static [&'static str] {
        let is_in_progress = self.run.as_ref().is_some_and(|run| run.phase != Phase::Completed);
        let Some(JobView { job, owner, .. }) = &self.job else {
            return if is_in_progress { &[RUNS] } else { &[] };
        };
        let is_decided = job.state.is_terminal() || job.state == JobState::Running;
        let awaits_dispatcher =
            job.application().is_some_and(|it| !it.prepared || it.hold == Some(Hold::Due));
        if is_decided && is_in_progress {
            &[RUNS]
        } else if job.state.is_terminal() {
            &[]
        } else if awaits_dispatcher {
            &[APPLICATIONS]
        } else if owner.is_none() {
            &[PLACEMENT]
        } else {
            &[]
        }
    }

    pub(crate) fn join(view: &View, id: &JobId, run: Option<Run>, job: Option<JobView>, now_ms: u64) -> Self {
        let (waiting, job_error) = match &job {
            Some(job) => (job.waits_for(view, now_ms), None),
            None => (
                run.as_ref().and_then(|run| run.waiting.as_ref()).map(WaitReason::message),
                view.read_error(&JobKey::new(id)).ok().flatten().map(|error| error.to_string()),
            ),
        };
        Self { job_id: id.clone(), run, token: None, job, job_error, waiting }
    }

    /// Returns the phase to show. A run without a record has ended.
    pub fn phase(&self) -> Phase {
        let job = self.job.as_ref().map(|job| &job.job.value);
        self.run.as_ref().map_or(Phase::Completed, |run| shown_phase(run, job))
    }

    /// Returns `IN_PROGRESS`, `COMPLETED` or `DELETED`.
    pub fn status(&self) -> &'static str {
        match &self.run {
            None if self.is_deleted() => "DELETED",
            run => run.as_ref().map_or(Phase::Completed, |run| run.phase).status(),
        }
    }

    /// True if a user has deleted the run. Its job may still be running.
    pub fn is_deleted(&self) -> bool {
        self.token.as_ref().is_some_and(|token| token.end == TokenEnd::Deleted)
    }

    /// Returns the name of the job's state, `UNREADABLE`, or `None` if the job's record is gone.
    pub fn job_state(&self) -> Option<&'static str> {
        self.job.as_ref().map(|job| job.state().as_str()).or(self.job_error.as_ref().map(|_| "UNREADABLE"))
    }

    /// Returns the run's result, from its record or its token.
    pub fn result(&self) -> Option<&RunResult> {
        match (&self.run, self.token.as_ref().map(|token| &token.end)) {
            (Some(run), _) => run.result.as_ref(),
            (None, Some(TokenEnd::Completed(result))) => Some(result),
            (None, Some(TokenEnd::Deleted) | None) => None,
        }
    }

    /// Returns why the run failed: no job was created, or main() failed after it had submitted its job.
    pub fn failure(&self) -> Option<FailureCause> {
        match self.result() {
            Some(RunResult::FailureCause(cause)) => Some(cause.clone()),
            Some(RunResult::Jobid(_)) | None => main_failure(&self.job.as_ref()?.job),
        }
    }

    /// Returns the options that the run was submitted with, from whichever record is left.
    pub fn options(&self) -> RunOptions {
        let of_run = || {
            self.run
                .as_ref()
                .map(|run| run.options.clone())
                .or_else(|| self.token.as_ref().map(|token| RunOptions::clone(&token.options)))
        };
        self.job.as_ref().map(|job| job.job.options.clone()).or_else(of_run).unwrap_or_default()
    }
}

impl Owned for RunState {
    fn created_by(&self) -> Option<&str> {
        match (&self.run, &self.token) {
            (Some(run), _) => run.created_by(),
            (None, Some(token)) => token.created_by(),
            (None, None) => self.job.as_ref()?.job.created_by(),
        }
    }

    fn owned_by(&self) -> Option<&str> {
        match (&self.run, &self.token) {
            (Some(run), _) => run.owned_by(),
            (None, Some(token)) => token.owned_by(),
            (None, None) => self.job.as_ref()?.job.owned_by(),
        }
    }
}

impl Phase {
    /// Returns the status that Flink's clients see: `IN_PROGRESS` or `COMPLETED`.
    pub fn status(self) -> &'static str {
        if self == Self::Completed { "COMPLETED" } else { "IN_PROGRESS" }
    }
}
