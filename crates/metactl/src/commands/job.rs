//! Implements `metactl job`: lists, shows and cancels jobs, and prints their output.

mod list;

use clap::{Args, Subcommand};
use records::{
    JobId, Scope, View,
    jobs::{JobView, job as job_view, lost_host},
    keys::JobKey,
    ownership::Owned as _,
    record::{Job as JobRecord, JobState},
};
use reqwest::Method;
use serde_json::{Value, json};

use super::logs::{self, LogOptions};
use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, JOB_CANCELLED, JOB_FAILED, OK},
    rest::Dispatchers,
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl job list
  metactl job status 4f9c...
  metactl job logs 4f9c... --stderr --attempt 1
  metactl job logs 4f9c... -f
  metactl job cancel 4f9c...
  metactl job cancel 4f9c... --force";

/// List, inspect and cancel jobs.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Job {
    /// List the jobs, newest first.
    List(list::List),
    /// Show a job's state, node, attempt and exit status.
    Status {
        /// Job id.
        id: JobId,
    },
    /// Cancel a job. Returns once the request is stored; the job's node then stops it.
    Cancel {
        /// Job id.
        id: JobId,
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
    /// Job id.
    id: JobId,
    /// The attempt and stream to print.
    #[command(flatten)]
    pub options: LogOptions,
}

impl Job {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::List(list) => list.run(globals).await,
            Self::Status { id } => status(globals, &id).await,
            Self::Cancel { id, force } => cancel(globals, &id, force).await,
            Self::Logs(logs) => logs::print(globals, &logs.id, &logs.options).await,
        }
    }
}

/// Returns the job as users see it: with its owner, and CANCELLING as soon as a cancellation is requested.
fn seen(view: &View, id: &JobId) -> Result<JobView, Failure> {
    job_view(view, id)?.ok_or_else(|| no_job(id))
}

fn no_job(id: &JobId) -> Failure {
    Failure::not_found(format!("there is no job {id}"))
}

/// Returns the job's record, or a "not found" failure.
pub fn find(view: &View, id: &JobId) -> Result<JobRecord, Failure> {
    let found = view.get(&JobKey::new(id))?;
    Ok(found.ok_or_else(|| no_job(id))?.value)
}

async fn status(globals: &Globals, id: &JobId) -> CommandResult {
    let view = view::load(globals, Scope::default().and_job(id).and_nodes()).await?;
    let object = object(&view, &seen(&view, id)?);
    if globals.json() {
        show::json_line(&object)?;
    } else {
        print_fields(&object)?;
    }
    Ok(OK)
}

/// Prints an object's fields, one per line, and omits those that are null.
pub fn print_fields(object: &Value) -> std::io::Result<()> {
    for (name, value) in object.as_object().into_iter().flatten() {
        match value {
            Value::Null => {}
            Value::String(text) => show::line(format_args!("{name}: {}", show::one_line(text.trim_end())))?,
            other => show::line(format_args!("{name}: {other}"))?,
        }
    }
    Ok(())
}

fn owner(job: &JobView) -> Option<String> {
    job.owner.as_ref().map(|owner| owner.node.clone())
}

/// Returns what the job waits for. The view must include the nodes. If a node's record is unreadable, the job's own
/// reason is used.
pub fn wait_reason(view: &View, job: &JobView) -> Option<String> {
    lost_host(view, job).ok().flatten().or_else(|| job.wait_reason(show::now_ms()))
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

async fn cancel(globals: &Globals, id: &JobId, force: bool) -> CommandResult {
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
