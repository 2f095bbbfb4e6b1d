//! Summarizes a run in one line: its job's state, and the reason for it.

use std::{fmt, io};

use ctl_client::{
    client::Report,
    show::{self, Tone},
};
use records::record::ExitClass;
use records::{
    history::Timeline,
    jobs::JobView,
    record::{JobState, RunResult},
};
use serde::Serialize;

use super::failure::Cause;

/// The first line of `status` and `describe`. It holds no age, so it changes only when the records do.
#[derive(Debug, Serialize)]
pub(crate) struct Headline {
    /// The job's state. Without a readable job, it is what the run's result shows.
    state: &'static str,
    reason: String,
    #[serde(skip)]
    is_failure: bool,
}

impl Headline {
    /// Finds the state of a report's job, and its reason.
    pub(crate) fn of(report: &Report) -> Self {
        let (state, reason) = match (&report.job, &report.timeline) {
            (Some(job), Some(timeline)) => (job.state().as_str(), reason(report, job, timeline)),
            _ => without_job(report),
        };
        Self { state, reason: show::one_line(&reason), is_failure: Cause::of_report(report).is_some() }
    }

    /// Prints the verdict to stdout, in colour on a terminal.
    pub(crate) fn print(&self) -> io::Result<()> {
        let tone = if self.is_failure { Some(Tone::Bad) } else { Tone::of_state(self.state) };
        show::toned_line("", tone.or(Some(Tone::Strong)), self.state, format_args!(": {}", self.reason))
    }
}

impl fmt::Display for Headline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.state, self.reason)
    }
}

fn reason(report: &Report, job: &JobView, timeline: &Timeline) -> String {
    let last = timeline.attempts.last();
    let attempt = last.map(|last| format!("attempt {} on node {}", last.number, last.node));
    let place = attempt.as_ref().map(|attempt| format!(" ({attempt})")).unwrap_or_default();
    let exit = job.job.exit.as_ref().and_then(|exit| exit.text.lines().next());
    match (job.state(), &timeline.failure) {
        (JobState::Failed, Some(failure)) => format!("{}{place}", failure.summary),
        (JobState::Failed, None) => format!("the cause is not recorded{place}"),
        (_, Some(failure)) => format!("main() failed after it submitted the job: {}", failure.summary),
        (JobState::Canceled, None) => format!("{}{place}", exit.unwrap_or("the job was cancelled")),
        (JobState::Finished, None) => {
            let ran = last.and_then(|last| Some(last.ended?.saturating_sub(last.started)));
            let ran = ran.map(|ms| format!(" after {}", show::span(ms))).unwrap_or_default();
            let note = exit.map(|text| format!("; {text}")).unwrap_or_default();
            format!("{} succeeded{ran}{note}", attempt.as_deref().unwrap_or("the job"))
        }
        (JobState::Initializing | JobState::Running | JobState::Restarting | JobState::Cancelling, None) => {
            let current = attempt.filter(|_| job.owner.is_some());
            report.waiting.clone().or(current).unwrap_or_else(|| "waiting to be placed on a node".to_owned())
        }
    }
}

fn without_job(report: &Report) -> (&'static str, String) {
    let id = &report.job_id;
    match report.result() {
        _ if report.job_error.is_some() => {
            ("UNREADABLE", format!("cannot read the record of job {id}: run metactl doctor"))
        }
        Some(RunResult::FailureCause(cause)) => {
            let state = if ExitClass::parse(&cause.class) == Some(ExitClass::Canceled) {
                JobState::Canceled
            } else {
                JobState::Failed
            };
            (state.as_str(), cause.stack_trace.lines().next().unwrap_or(&cause.class).to_owned())
        }
        Some(RunResult::Jobid(_)) => (
            "COMPLETED",
            "the job started, but its record has expired, so its final state is unknown".to_owned(),
        ),
        None if report.is_deleted() => ("DELETED", "the run was deleted, and its job has expired".to_owned()),
        None => ("IN_PROGRESS", format!("the record of job {id} is missing")),
    }
}
