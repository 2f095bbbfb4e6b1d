//! Implements `metactl run`: submits, inspects, waits for and deletes runs.

mod list;
mod progress;
mod settings;
mod submit;

use std::{ops::ControlFlow, time::Duration};

use clap::Subcommand;
use records::{
    Scope, TriggerId, View,
    jobs::{JobView, readable_job as job_view},
    keys::{JobKey, RunKey, RunOwnerKey, RunTokenKey, encode_segment},
    ownership::Owned as _,
    record::{JobState, Phase, Run as RunRecord, RunResult, RunToken, TokenEnd},
    runs::{main_failure, shown_phase},
};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::sync::watch;

pub use self::settings::separate_program_arguments;
use self::{progress::print_wait_reasons, submit::Submit};
use super::{
    job::{exit_code, print_fields, wait_reason},
    logs::{self, LogOptions},
};
use crate::{
    changes,
    cli::{Globals, duration},
    exit::{CommandResult, Failure, JOB_CANCELLED, JOB_FAILED, OK},
    rest::Dispatchers,
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl run submit --trigger-id nightly-7 --wait job.jar -- --date 2025-01-01
  metactl run submit -c com.example.Main -C lib:1.0 -C other:latest -C target/dep.jar -p 2 job.jar
  metactl run submit -D env.java.opts.all='-Xmx2g -Dmode=batch' --env TZ=UTC --env DB_PASSWORD job.jar
  metactl run status nightly-7
  metactl run logs nightly-7 -f

The trigger id is an idempotency key: submitting the same run again returns the existing run and starts nothing.";

/// Submit and manage runs. A run is a request to start a JAR, and creates one job.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Run {
    /// Submit a JAR and print the run's trigger id.
    Submit(Submit),
    /// List the runs, newest first.
    List(list::List),
    /// Show a run's phase, job and failure cause.
    Status {
        /// Trigger id of the run.
        trigger: TriggerId,
    },
    /// Wait until the run's job ends. Exits 0 if it finished, 10 if it failed, and 11 if it was cancelled.
    Wait {
        /// Trigger id of the run.
        trigger: TriggerId,
        /// Maximum time to wait; exits 3 after that [default: no limit]
        #[arg(long, value_parser = duration)]
        timeout: Option<Duration>,
    },
    /// Delete a run, and cancel it if it is in progress. Its trigger id cannot be reused.
    Delete {
        /// Trigger id of the run.
        trigger: TriggerId,
    },
    /// Print the output of the run's job.
    Logs {
        /// Trigger id of the run.
        trigger: TriggerId,
        #[command(flatten)]
        options: LogOptions,
    },
}

impl Run {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Submit(submit) => submit.run(globals).await,
            Self::List(list) => list.run(globals).await,
            Self::Status { trigger } => status(globals, &trigger).await,
            Self::Wait { trigger, timeout } => wait(globals, &trigger, timeout).await,
            Self::Delete { trigger } => delete(globals, &trigger).await,
            Self::Logs { trigger, options } => {
                let view = view::load(globals, Scope::run(&trigger)).await?;
                let entry = RunEntry::find(&view, &trigger)?;
                logs::print(globals, &entry.job(), &options).await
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
    job.map_or_else(|| run.waiting.clone(), |job| wait_reason(view, job))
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

/// Reads the run, then its job. Two reads are safe, because the job's id never changes after admission.
async fn load_run(globals: &Globals, trigger: &TriggerId) -> Result<(RunEntry, View), Failure> {
    let entry = RunEntry::find(&view::load(globals, Scope::run(trigger)).await?, trigger)?;
    let jobs = view::load(globals, Scope::default().and_job(&entry.job()).and_nodes()).await?;
    Ok((entry, jobs))
}

async fn status(globals: &Globals, trigger: &TriggerId) -> CommandResult {
    let (entry, jobs) = load_run(globals, trigger).await?;
    let job = job_view(&jobs, &entry.job())?;
    view::warn_unreadable(&jobs);
    let object = entry.object(&jobs, trigger, job.as_ref());
    if globals.json() {
        show::json_line(&object)?;
    } else {
        print_fields(&object)?;
    }
    Ok(OK)
}

async fn wait(globals: &Globals, trigger: &TriggerId, timeout: Option<Duration>) -> CommandResult {
    let (entry, _) = load_run(globals, trigger).await?;
    let scope = Scope::run(trigger).and_job(&entry.job()).and_nodes();
    let (reason, reasons) = watch::channel(None);
    let ended = changes::until(globals, &scope, timeout, move |view| {
        let entry = RunEntry::find(view, trigger)?;
        let job = records::jobs::job(view, &entry.job())?;
        let now = job.as_ref().and_then(|job| wait_reason(view, job));
        reason.send_if_modified(|before| std::mem::replace(before, now.clone()) != now);
        Ok(entry.end(job.as_ref())?.map_or(ControlFlow::Continue(()), ControlFlow::Break))
    });
    let (ended, ()) = tokio::join!(ended, print_wait_reasons(reasons));
    let Some(code) = ended? else {
        return Err(Failure::unavailable(format!(
            "run {trigger} has not ended yet: check with metactl run status {trigger}"
        )));
    };
    // A dispatcher completes the run after its job ends. Wait briefly for that, but the exit code is already known.
    changes::until(globals, &Scope::run(trigger), Some(globals.command_timeout), |view| {
        let completed = match RunEntry::find(view, trigger)? {
            RunEntry::Run(run, _) => run.phase == Phase::Completed,
            RunEntry::Token(_) => true,
        };
        Ok(if completed { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })
    .await?;
    status(globals, trigger).await?;
    if code == JOB_FAILED {
        print_job_failure(globals, &entry.job()).await;
    }
    Ok(code)
}

/// Prints why a job failed after it was created. Its run succeeded, so the run's status has no cause.
async fn print_job_failure(globals: &Globals, id: &records::JobId) {
    let Ok(view) = view::load(globals, Scope::default().and_job(id)).await else { return };
    let job = job_view(&view, id).ok().flatten().filter(|job| job.job.is_created());
    if let Some(exit) = job.and_then(|job| job.job.exit.clone()).filter(|exit| !exit.text.is_empty()) {
        eprintln!("job {id} failed:");
        exit.text.lines().for_each(|line| eprintln!("  {}", show::plain(line)));
    }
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
