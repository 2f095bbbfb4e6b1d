//! Implements `metactl run`: submits, inspects, waits for, cancels and deletes runs.

mod arguments;
mod list;
mod progress;
mod settings;
mod submit;
mod wait;

use std::time::Duration;

use clap::Subcommand;
use records::{
    Scope, TriggerId, View,
    jobs::JobView,
    keys::{JobKey, RunKey, RunOwnerKey, RunTokenKey, encode_segment},
    ownership::Owned as _,
    record::{JobState, Phase, Run as RunRecord, RunResult, RunToken, TokenEnd, display_wait_reason},
    runs::{main_failure, shown_phase},
};
use reqwest::Method;
use serde_json::{Value, json};

pub use self::arguments::separate_program_arguments;
use self::{progress::Events, submit::Submit, wait::wait};
use super::{
    job::{cancel, exit_code},
    job_name::{JobName, LONG_PREFIX, SHORT_PREFIX},
    logs::{self, LogOptions},
    report::{Report, describe, print_fields, wait_reason},
};
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, JOB_CANCELLED, JOB_FAILED, NOT_FOUND, OK},
    rest::Dispatchers,
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl run submit --trigger-id nightly-7 --wait job.jar -- --date 2025-01-01
  metactl run submit -c com.example.Main -C lib:1.0 -C other:latest -C target/dep.jar -p 2 job.jar
  metactl run submit -D env.java.opts.all='-Xmx2g -Dmode=batch' --env TZ=UTC --env DB_PASSWORD job.jar
  metactl run submit --label team=data --follow job.jar
  metactl run status nightly-7
  metactl run describe nightly-7
  metactl run logs nightly-7 -f
  metactl run cancel nightly-7

The trigger id is an idempotency key: submitting the same run again returns the existing run and starts nothing.
A run is named by its trigger id, its job id, or a unique prefix of that: at least 8 digits, or 4 for describe and cancel.";

/// The fields of `run status`, in the order in which they are printed.
const FIELDS: [&str; 16] = [
    "trigger",
    "status",
    "phase",
    "job",
    "jobState",
    "waiting",
    "attempt",
    "node",
    "owner",
    "program",
    "packages",
    "labels",
    "createdBy",
    "acceptedAt",
    "completedAt",
    "endedAt",
];

/// Submit and manage runs. A run is a request to start a JAR, and creates one job.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Run {
    /// Submit a JAR and print the run's trigger id.
    Submit(Submit),
    /// List the runs, newest first.
    List(list::List),
    /// Show a run's state, and why it failed or what it waits for.
    Status {
        /// Trigger id of the run, or the id of its job or a unique prefix of that.
        trigger: JobName,
    },
    /// Show what was submitted, every attempt, the timeline and the failure.
    Describe {
        /// Trigger id of the run, or the id of its job or a unique prefix of that.
        trigger: JobName,
    },
    /// Wait until the run's job ends. Exits 0 if it finished, 10 if it failed, and 11 if it was cancelled.
    Wait {
        /// Trigger id of the run, or the id of its job or a unique prefix of that.
        trigger: JobName,
        /// Maximum time to wait; exits 3 after that [default: no limit]
        #[arg(long, value_parser = duration)]
        timeout: Option<Duration>,
    },
    /// Cancel the run's job, and keep its history. Returns once the request is stored; `run wait` waits for the end.
    Cancel {
        /// Trigger id of the run, or the id of its job or a unique prefix of that.
        trigger: JobName,
        /// Do not wait for a node that is down, as in `job cancel --force`.
        #[arg(long)]
        force: bool,
    },
    /// Delete a run, and cancel it if it is in progress. Its trigger id cannot be reused.
    Delete {
        /// Trigger id of the run, or the id of its job or a unique prefix of that.
        trigger: JobName,
    },
    /// Print the output of the run's job.
    Logs {
        /// Trigger id of the run, or the id of its job or a unique prefix of that.
        trigger: JobName,
        #[command(flatten)]
        options: LogOptions,
    },
}

impl Run {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Submit(submit) => submit.run(globals).await,
            Self::List(list) => list.run(globals).await,
            Self::Status { trigger } => status(globals, &trigger.run(globals).await?).await,
            Self::Describe { trigger } => {
                describe(globals, &trigger.job_of_run(globals, SHORT_PREFIX).await?, trigger.as_trigger())
                    .await
            }
            Self::Wait { trigger, timeout } => {
                wait(globals, &trigger.run(globals).await?, timeout, Events::New).await
            }
            Self::Cancel { trigger, force } => {
                cancel(globals, &trigger.job_of_run(globals, SHORT_PREFIX).await?, force).await
            }
            Self::Delete { trigger } => match delete(globals, trigger.as_trigger()).await {
                // The name is resolved second, because a run whose record is damaged must be deletable.
                Err(failure) if failure.code == NOT_FOUND && trigger.is_prefix() => {
                    delete(globals, &trigger.run(globals).await?).await
                }
                deleted => deleted,
            },
            Self::Logs { trigger, options } => {
                logs::print(globals, &trigger.job_of_run(globals, LONG_PREFIX).await?, &options).await
            }
        }
    }
}

/// A run's record with its owner, or the token that remains after the record has expired or was deleted.
enum RunEntry {
    Run(Box<RunRecord>, Option<String>),
    Token(Box<RunToken>),
}

impl RunEntry {
    fn find(view: &View, trigger: &TriggerId) -> Result<Self, Failure> {
        if let Some(run) = view.get(&RunKey::new(trigger))? {
            let owner = view.readable(&RunOwnerKey::new(trigger))?.map(|owner| owner.value.node);
            return Ok(Self::Run(Box::new(run.value), owner));
        }
        match view.get(&RunTokenKey::new(trigger))? {
            Some(token) => Ok(Self::Token(Box::new(token.value))),
            None => Err(Failure::not_found(format!("there is no run {trigger}"))),
        }
    }

    fn job(&self) -> records::JobId {
        match self {
            Self::Run(run, _) => run.job.clone(),
            Self::Token(token) => token.job.clone(),
        }
    }

    fn result(&self) -> Option<&RunResult> {
        match self {
            Self::Run(run, _) => run.result.as_ref(),
            Self::Token(token) => match &token.end {
                TokenEnd::Completed(result) => Some(result),
                TokenEnd::Deleted => None,
            },
        }
    }

    fn is_deleted(&self) -> bool {
        matches!(self, Self::Token(token) if token.end == TokenEnd::Deleted)
    }

    /// Returns the exit code of a wait, or `None` while the job has not ended. Deleting a run after its job was created
    /// leaves the job running, so the wait continues.
    fn end(&self, job: Option<&JobView>) -> Result<Option<u8>, Failure> {
        // The job may never end, so the failure is reported at once.
        if job.is_some_and(|job| job.job.main_failure().is_some()) {
            return Ok(Some(JOB_FAILED));
        }
        let job = job.map(|job| job.job.state);
        if let Some(RunResult::FailureCause(cause)) = self.result() {
            // A job that is cancelled before main() creates it is recorded as a failure of the run.
            let is_cancelled = job == Some(JobState::Canceled) || cause.class == "CANCELED";
            return Ok(Some(if is_cancelled { JOB_CANCELLED } else { JOB_FAILED }));
        }
        match (job, self) {
            (Some(state), _) if state.is_terminal() => Ok(Some(exit_code(state))),
            (Some(_), _) | (None, Self::Run(..)) => Ok(None),
            (None, Self::Token(_)) if self.is_deleted() => Ok(Some(JOB_CANCELLED)),
            (None, Self::Token(token)) => Err(Failure::not_found(format!(
                "the final state of job {} is no longer retained; its run ended at {}",
                token.job,
                show::time(token.ended_at_ms)
            ))),
        }
    }

    fn object(&self, view: &View, trigger: &TriggerId, job: Option<&JobView>) -> Value {
        let job_state = job_state(view, &self.job(), job);
        let failure = match self.result() {
            Some(RunResult::FailureCause(cause)) => Some(cause.clone()),
            Some(RunResult::Jobid(_)) | None => job.and_then(|job| main_failure(&job.job)),
        };
        let failure = failure.map(|cause| json!({ "class": cause.class, "text": cause.stack_trace }));
        match self {
            Self::Run(run, owner) => json!({
                "trigger": trigger,
                "status": status_word(run),
                "phase": phase(run, job),
                "job": run.job,
                "jobState": job_state,
                "owner": owner,
                "waiting": waiting(view, run, job),
                "failure": failure,
                "program": run.program.unit.to_string(),
                "packages": run.class_path.iter().map(|it| it.unit.to_string()).collect::<Vec<_>>(),
                "createdBy": run.created_by(),
                "acceptedAt": show::time(run.accepted_at_ms),
                "completedAt": run.completed_at_ms.map(show::time),
            }),
            Self::Token(token) => json!({
                "trigger": trigger,
                "status": if self.is_deleted() { "DELETED" } else { "COMPLETED" },
                "job": token.job,
                "jobState": job_state,
                "failure": failure,
                "createdBy": token.created_by(),
                "endedAt": show::time(token.ended_at_ms),
            }),
        }
    }
}

/// Returns what the run's job waits for or, if it has no job record, what the run waits for.
fn waiting(view: &View, run: &RunRecord, job: Option<&JobView>) -> Option<String> {
    job.map_or_else(|| run.waiting.as_deref().map(display_wait_reason), |job| wait_reason(view, job))
}

fn status_word(run: &RunRecord) -> &'static str {
    if run.phase == Phase::Completed { "COMPLETED" } else { "IN_PROGRESS" }
}

fn phase(run: &RunRecord, job: Option<&JobView>) -> Phase {
    shown_phase(run, job.map(|job| &job.job.value))
}

/// The job's state, or UNREADABLE; `None` if the job's record is gone.
fn job_state(view: &View, id: &records::JobId, job: Option<&JobView>) -> Option<&'static str> {
    let unreadable = view.read_error(&JobKey::new(id)).ok().flatten().map(|_| "UNREADABLE");
    job.map(|job| job.state().as_str()).or(unreadable)
}

/// Returns the id of a run's job. It never changes after admission, so the job can be read in a second request.
async fn job_id(globals: &Globals, trigger: &TriggerId) -> Result<records::JobId, Failure> {
    Ok(RunEntry::find(&view::load(globals, Scope::run(trigger)).await?, trigger)?.job())
}

async fn status(globals: &Globals, trigger: &TriggerId) -> CommandResult {
    let id = job_id(globals, trigger).await?;
    let view = view::load(globals, Report::scope(&id, Some(trigger))).await?;
    view::warn_unreadable(&view);
    let report = Report::of(&view, &id, Some(trigger))?;
    let mut object = RunEntry::find(&view, trigger)?.object(&view, trigger, report.job.as_ref());
    if globals.json() {
        show::json_line(&object)?;
        return Ok(OK);
    }
    let attempt = report.job.as_ref().and_then(|job| job.job.attempts.last());
    object["attempt"] = json!(attempt.map(|last| last.number));
    object["node"] = json!(attempt.map(|last| &last.owner.node));
    object["labels"] = json!(report.labels());
    report.verdict().print()?;
    print_fields(&object, &FIELDS)?;
    report.failure().map(|cause| cause.print("failure")).transpose()?;
    Ok(OK)
}

async fn delete(globals: &Globals, trigger: &TriggerId) -> CommandResult {
    let dispatchers = Dispatchers::find(globals).await?;
    // The dispatcher must respond before this client's request times out.
    let wait = globals.command_timeout.mul_f32(0.8).as_millis();
    let path = format!("/run-async/{}?timeout_ms={wait}", encode_segment(trigger.as_str()));
    let response = dispatchers.simple(Method::DELETE, &path, globals.command_timeout).await?;
    let pending = response.status().as_u16() == 202;
    if pending {
        eprintln!("run {trigger} is deleted; its job is still being cancelled");
    }
    if globals.json() {
        show::json_line(&json!({ "trigger": trigger, "deleted": true, "cancelling": pending }))?;
    }
    Ok(OK)
}
