//! Explains the state of one run and its job, for the `status`, `describe` and `wait` commands.

mod describe;
mod failure;
mod fields;
mod submission;
mod verdict;

use records::{
    JobId, Scope, TriggerId, View,
    history::{Timeline, timeline},
    jobs::{JobView, lost_host, readable_job},
    keys::{JobKey, RunKey, RunTokenKey},
    record::{Run, RunResult, RunToken, TokenEnd, display_wait_reason},
};

pub use self::{
    describe::describe,
    failure::Cause,
    fields::{print_fields, quoted},
};
use crate::{exit::Failure, show};

/// The records of one run at one revision. Each may be missing, because they expire at different times.
pub struct Report {
    /// The job id.
    pub id: JobId,
    /// The job, if its record exists and is readable.
    pub job: Option<JobView>,
    /// The job's timeline. It is present if `job` is.
    pub timeline: Option<Timeline>,
    /// What the job waits for.
    pub waiting: Option<String>,
    is_unreadable: bool,
    run: Option<Run>,
    token: Option<RunToken>,
}

impl Report {
    /// Returns the scope of [`Self::of`].
    pub fn scope(id: &JobId, trigger: Option<&TriggerId>) -> Scope {
        trigger.map(Scope::run).unwrap_or_default().and_history(id).and_nodes()
    }

    /// Collects the records of a job and, with `trigger`, of its run.
    pub fn of(view: &View, id: &JobId, trigger: Option<&TriggerId>) -> Result<Self, Failure> {
        let job = readable_job(view, id)?;
        let (mut run, mut token) = (None, None);
        if let Some(trigger) = trigger {
            // An expired trigger id may have been reused for another job.
            run = view.readable(&RunKey::new(trigger))?.map(|run| run.value).filter(|run| run.job == *id);
            token = view.readable(&RunTokenKey::new(trigger))?.map(|it| it.value).filter(|it| it.job == *id);
        }
        Ok(Self {
            id: id.clone(),
            timeline: if job.is_some() { timeline(view, id)? } else { None },
            waiting: match &job {
                Some(job) => wait_reason(view, job),
                None => run.as_ref().and_then(|run| run.waiting.as_deref()).map(display_wait_reason),
            },
            is_unreadable: view.read_error(&JobKey::new(id))?.is_some(),
            job,
            run,
            token,
        })
    }

    /// Returns the run's result, from its record or its token.
    fn result(&self) -> Option<&RunResult> {
        match (&self.run, self.token.as_ref().map(|token| &token.end)) {
            (Some(run), _) => run.result.as_ref(),
            (None, Some(TokenEnd::Completed(result))) => Some(result),
            (None, Some(TokenEnd::Deleted) | None) => None,
        }
    }

    fn is_deleted(&self) -> bool {
        self.token.as_ref().is_some_and(|token| token.end == TokenEnd::Deleted)
    }

    /// Returns the labels as `KEY=VALUE`.
    pub fn labels(&self) -> Vec<String> {
        let labels =
            self.job.as_ref().map(|job| job.job.labels()).or_else(|| self.run.as_ref().map(Run::labels));
        labels.into_iter().flatten().map(|(key, value)| format!("{key}={value}")).collect()
    }
}

/// Returns what the job waits for. The view must include the nodes. If a node's record is unreadable, the job's own
/// reason is used.
pub fn wait_reason(view: &View, job: &JobView) -> Option<String> {
    lost_host(view, job).ok().flatten().or_else(|| job.wait_reason(show::now_ms()))
}
