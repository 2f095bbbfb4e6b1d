//! Defines one row of a list, and derives what a table shows of it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use kv_client::{Stored, TypedKey as _};
use kv_types::KeyValue;

use super::cursor::Position;
use super::filter::Filter;
use super::query::Kind;
use super::record_set::key_of;
use crate::history::exit_status;
use crate::jobs::{JobView, readable_job};
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, RunKey};
use crate::names::{JobId, TriggerId};
use crate::ownership::Owned as _;
use crate::record::{Exit, ExitClass, JobState, Run, RunResult, WaitReason, error_line};
use crate::runs::RunState;
use crate::view::View;

/// The most characters of a failure's text in [`Row::reason`].
const MAX_REASON_CHARS: usize = 200;

/// A run with its job, or a job.
#[derive(Debug, Clone)]
pub struct Row {
    /// The run's trigger id.
    pub trigger: TriggerId,
    /// The job's id.
    pub job_id: JobId,
    /// The run's record. It is set exactly in a list of runs.
    pub run: Option<Run>,
    /// The job. It is `None` only for a run whose job has expired or is unreadable.
    pub job: Option<JobView>,
    /// The row's place in the list.
    pub position: Position,
    /// The records that `run` and `job` were parsed from.
    pub(super) parsed: Vec<Arc<KeyValue>>,
    /// The job's other records, which may be unreadable.
    pub(super) unchecked: Vec<Arc<KeyValue>>,
}

impl Row {
    /// Builds the row of a run's or a job's record in `view`. Returns `None` if that record is unreadable.
    pub(super) fn read(view: &View, kind: Kind, kv: &Arc<KeyValue>) -> Option<Self> {
        let (trigger, job_id, at_ms, run, job) = match kind {
            Kind::Runs => {
                let run = Stored::<Run>::read(kv).ok()?.value;
                let job = readable_job(view, &run.job).ok().flatten();
                (key_of::<RunKey>(kv)?.trigger, run.job.clone(), run.accepted_at_ms, Some(run), job)
            }
            Kind::Jobs => {
                let job = readable_job(view, &key_of::<JobKey>(kv)?.job).ok()??;
                (job.job.trigger.clone(), job.id.clone(), job.job.admitted_at_ms, None, Some(job))
            }
        };
        let stored = |key: String| view.snapshot().get(key.as_bytes()).cloned();
        let mut parsed = Vec::from_iter(run.as_ref().map(|_| kv.clone()));
        let mut unchecked = Vec::from_iter(stored(JobOwnerKey::new(&job_id).encode()));
        unchecked.extend(stored(JobCancelKey::new(&job_id).encode()));
        if job.is_some() { &mut parsed } else { &mut unchecked }
            .extend(stored(JobKey::new(&job_id).encode()));
        let position = Position { at_ms: Reverse(at_ms), id: kv.key[kind.prefix().len()..].to_vec() };
        Some(Self { trigger, job_id, run, job, position, parsed, unchecked })
    }

    pub(super) fn meets(&self, filter: &Filter) -> bool {
        // They differ while a transfer is in progress.
        let teams = [self.run.as_ref().and_then(Run::team), self.job.as_ref().and_then(|job| job.job.team())];
        self.run.as_ref().is_none_or(|run| !run.hidden && filter.allows_phase(run.phase))
            && !teams.iter().any(|team| filter.audience.hides_team(*team))
            && (filter.team.is_none() || teams.contains(&filter.team.as_deref()))
            && !(filter.omits_processes && self.job.as_ref().is_some_and(|job| job.job.kind.is_auxiliary()))
            && filter.allows_time(self.admitted_at_ms())
            && filter.allows_job(self.job.as_ref())
    }

    /// Returns when the run and its job were admitted, in Unix milliseconds.
    pub fn admitted_at_ms(&self) -> u64 {
        self.position.at_ms.0
    }

    /// Returns the name of the job's state, `UNREADABLE`, or `None` if the job's record is gone.
    pub fn state(&self) -> Option<&'static str> {
        let is_stored = || self.unchecked.iter().any(|kv| kv.key.starts_with(JobKey::PREFIX.as_bytes()));
        self.job.as_ref().map(|job| job.state().as_str()).or_else(|| is_stored().then_some("UNREADABLE"))
    }

    /// Returns the node that owns the job or, once the job has ended, the node of its last attempt.
    pub fn node(&self) -> Option<&str> {
        let job = self.job.as_ref()?;
        let last = job.job.attempts.last().filter(|_| job.job.state.is_terminal());
        job.owner.as_ref().or(last.map(|attempt| &attempt.owner)).map(|owner| owner.node.as_str())
    }

    /// Returns the job's labels.
    pub fn labels(&self) -> BTreeMap<String, String> {
        self.job.as_ref().map(|job| job.job.labels()).unwrap_or_default()
    }

    /// Returns the state of the row's run. `view` is the page's [`super::Page::view`].
    pub fn run_state(&self, view: &View, now_ms: u64) -> RunState {
        RunState::join(view, &self.job_id, self.run.clone(), self.job.clone(), now_ms)
    }

    /// Explains what the job waits for, or in one line why it failed. `view` is the page's [`super::Page::view`].
    pub fn reason(&self, view: &View, now_ms: u64) -> Option<String> {
        let Some(job) = &self.job else {
            let run = self.run.as_ref()?;
            return match &run.result {
                Some(RunResult::FailureCause(cause)) => {
                    Some(summary(cause.class.clone(), &cause.stack_trace))
                }
                Some(RunResult::Jobid(_)) | None => run.waiting.as_ref().map(WaitReason::message),
            };
        };
        let failure = job.job.exit.as_ref().filter(|_| job.job.state == JobState::Failed);
        job.waits_for(view, now_ms).or_else(|| failure.or(job.job.main_failure()).map(describe))
    }
}

fn describe(exit: &Exit) -> String {
    let cause = exit_status(exit.code, exit.signal).or_else(|| exit.class.clone());
    summary(cause.unwrap_or_else(|| ExitClass::MainFailed.to_string()), &exit.text)
}

/// Appends the error message of `text`.
fn summary(cause: String, text: &str) -> String {
    let Some(line) = error_line(text) else {
        return cause;
    };
    match line.char_indices().nth(MAX_REASON_CHARS) {
        Some((end, _)) => format!("{cause}: {}...", &line[..end]),
        None => format!("{cause}: {line}"),
    }
}
