//! Implements `metactl job`: lists, shows and cancels jobs, and prints their output.

mod list;

use clap::{Args, Subcommand};
use records::{
    JobId, Scope, View,
    jobs::{JobView, job as job_view},
    keys::JobKey,
    ownership::Owned as _,
    record::JobState,
};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    job_name::{JobName, no_job},
    logs::{self, LogOptions},
    report::{Cause, Report, describe, print_fields, wait_reason},
};
use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, JOB_CANCELLED, JOB_FAILED, OK},
    rest::Dispatchers,
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl job list
  metactl job status 4f9c
  metactl job describe 4f9c
  metactl job logs 4f9c --stderr --attempt 1
  metactl job logs nightly-7 -f
  metactl job cancel 4f9c
  metactl job cancel 4f9c --force

A job is named by its id, by a unique prefix of at least 4 digits, or by the trigger id of its run.";

/// The fields of `job status`, in the order in which they are printed.
const FIELDS: [&str; 14] = [
    "job",
    "name",
    "trigger",
    "state",
    "waiting",
    "attempt",
    "node",
    "engine",
    "parallelism",
    "onLostStore",
    "packages",
    "createdBy",
    "admittedAt",
    "endedAt",
];

/// List, inspect and cancel jobs.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Job {
    /// List the jobs, newest first.
    List(list::List),
    /// Show a job's state, and why it failed or what it waits for.
    Status {
        /// Job id, a unique prefix of it, or a trigger id.
        id: JobName,
    },
    /// Show what was submitted, every attempt, the timeline and the failure.
    Describe {
        /// Job id, a unique prefix of it, or a trigger id.
        id: JobName,
    },
    /// Cancel a job. Returns once the request is stored; the job's node then stops it.
    Cancel {
        /// Job id, a unique prefix of it, or a trigger id.
        id: JobName,
        /// Mark the job CANCELED immediately if it was started with on-lost-store = keep and its node is down. Its
        /// processes are killed only when that node returns. The flag has no effect on other jobs.
        #[arg(long)]
        force: bool,
    },
    /// Print a job's retained output.
    Logs(Logs),
}

/// The flags of `job logs`.
#[derive(Debug, Args)]
pub struct Logs {
    /// Job id, a unique prefix of it, or a trigger id.
    id: JobName,
    /// The attempt and stream to print.
    #[command(flatten)]
    pub options: LogOptions,
}

impl Job {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::List(list) => list.run(globals).await,
            Self::Status { id } => status(globals, &id.job(globals).await?).await,
            Self::Describe { id } => describe(globals, &id.job(globals).await?, id.as_trigger()).await,
            Self::Cancel { id, force } => cancel(globals, &id.job(globals).await?, force).await,
            Self::Logs(logs) => logs::print(globals, &logs.id.job(globals).await?, &logs.options).await,
        }
    }
}

/// Returns the job as users see it: with its owner, and CANCELLING as soon as a cancellation is requested.
fn seen(view: &View, id: &JobId) -> Result<JobView, Failure> {
    job_view(view, id)?.ok_or_else(|| no_job(id))
}

async fn status(globals: &Globals, id: &JobId) -> CommandResult {
    let view = view::load(globals, Report::scope(id, None)).await?;
    let seen = seen(&view, id)?;
    let object = object(&view, &seen);
    if globals.json() {
        show::json_line(&object)?;
        return Ok(OK);
    }
    let report = Report::of(&view, id, None)?;
    report.verdict().print()?;
    print_fields(&object, &FIELDS)?;
    print_fields(&json!({ "labels": report.labels() }), &["labels"])?;
    for (name, exit) in [("exit", seen.job.exit.as_ref()), ("mainFailure", seen.job.main_failure())] {
        exit.map(|exit| Cause::of(exit).print(name)).transpose()?;
    }
    Ok(OK)
}

fn owner(job: &JobView) -> Option<String> {
    job.owner.as_ref().map(|owner| owner.node.clone())
}

fn object(view: &View, seen: &JobView) -> Value {
    let job = &seen.job;
    let packages: Vec<_> = job.packages().map(|package| package.unit.to_string()).collect();
    json!({
        "job": seen.id,
        "name": job.spec.name,
        "state": seen.state(),
        "trigger": job.trigger,
        "attempt": job.attempt,
        "node": owner(seen),
        "waiting": wait_reason(view, seen),
        "engine": job.spec.engine,
        "parallelism": job.spec.parallelism,
        "onLostStore": job.spec.on_lost_store,
        "packages": packages,
        "exit": job.exit,
        "mainFailure": job.main_failure(),
        "createdBy": job.created_by(),
        "admittedAt": show::time(job.admitted_at_ms),
        "endedAt": job.ended_at_ms.map(show::time),
    })
}

/// Stores the request to cancel a job, for `job cancel` and `run cancel`.
pub async fn cancel(globals: &Globals, id: &JobId, force: bool) -> CommandResult {
    // Checked here, because the dispatcher's error uses Flink's text, which does not name the job.
    let view = view::load(globals, Scope::default().and_job(id)).await?;
    view.created_at(&JobKey::new(id))?.ok_or_else(|| no_job(id))?;
    let dispatchers = Dispatchers::find(globals).await?;
    let force = if force { "&force=true" } else { "" };
    let path = format!("/jobs/{id}?mode=cancel{force}");
    dispatchers.simple(Method::PATCH, &path, globals.command_timeout).await?;
    if !globals.json() {
        eprintln!("job {id} is being cancelled: check with metactl job status {id}");
    }
    Ok(OK)
}

/// Maps a job's final state to the exit code of `--wait`.
pub fn exit_code(state: JobState) -> u8 {
    match state {
        JobState::Finished => OK,
        JobState::Canceled => JOB_CANCELLED,
        JobState::Failed => JOB_FAILED,
        JobState::Initializing | JobState::Running | JobState::Restarting | JobState::Cancelling => OK,
    }
}
