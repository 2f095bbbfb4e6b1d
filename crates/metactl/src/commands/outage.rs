//! Shows and kills jobs while the store is unavailable.
//!
//! A command that has printed stale records exits 3, as it would without them, so that no script takes them for current.

use std::io;

use clap::ArgMatches;
use records::JobId;
use rest_model::OutageReport;

use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, OK, PIPE_CLOSED},
    show::{self, Tone},
};

/// True for the commands that use the last known records during an outage.
pub(super) fn accepts_stale(matches: &ArgMatches) -> bool {
    let Some((subject, below)) = matches.subcommand() else { return false };
    matches!(
        (subject, below.subcommand_name().unwrap_or_default()),
        ("run" | "job" | "deployment" | "schedule", "list" | "status" | "describe" | "logs")
            | ("node" | "icp", "list")
            | ("job", "kill")
    )
}

/// Returns settings that read through the configured dispatchers, or else through those that a replica has last known.
async fn through_dispatchers(globals: &Globals) -> Result<Globals, Failure> {
    let mut globals = Globals { reads_through_dispatchers: true, is_one_cluster: false, ..globals.clone() };
    if globals.dispatchers.is_empty() {
        globals.dispatchers = globals.client().last_known_dispatchers().await?;
    }
    Ok(globals)
}

/// Returns the settings for a second try of a command that has not reached the store, if a dispatcher confirms an outage.
pub(super) async fn second_try(globals: &Globals, failure: Failure) -> Result<Globals, Failure> {
    match through_dispatchers(globals).await {
        Ok(globals) if report(&globals).await.is_some() => Ok(globals),
        Ok(_) => Err(failure),
        Err(_) => Err(with_hint(globals, failure)),
    }
}

/// Says how to see the jobs of a cluster of which no replica responds. A single address is more likely to be wrong.
pub(super) fn with_hint(globals: &Globals, failure: Failure) -> Failure {
    if globals.endpoints.len() < 2 || !globals.dispatchers.is_empty() {
        return failure;
    }
    let context = globals.implied_context.as_ref().map(|path| format!(" --context {}", path.display()));
    failure.with_note(&format!(
        "to reach the running jobs without a replica, pass --dispatcher URL{}",
        context.unwrap_or_default()
    ))
}

/// Returns the nodes' report, if a dispatcher responds and cannot read the store either.
pub(super) async fn report(globals: &Globals) -> Option<OutageReport> {
    let globals = Globals { accepts_stale: false, ..through_dispatchers(globals).await.ok()? };
    if globals.dispatchers.is_empty() {
        return None;
    }
    globals.client().outage().await.ok().filter(|report| report.stale_ms.is_some())
}

/// Ends a command. If it has used stale records, this says what still runs, and fails.
pub(super) async fn conclude(globals: &Globals, result: CommandResult) -> CommandResult {
    let Some(age_ms) = globals.staleness.age_ms() else { return result };
    if result.as_ref().is_err_and(|failure| failure.code == PIPE_CLOSED) {
        return result;
    }
    if let Some(report) = report(globals).await {
        for line in [summary(&report)].into_iter().chain(report.risks()) {
            eprintln!("warning: {}", show::one_line(&line));
        }
    }
    let note = format!(
        "the store is unavailable, so the records are at least {} old and may lack ended jobs: see metactl cluster status",
        show::span(age_ms)
    );
    Err(Failure::unavailable(match result {
        Ok(_) => note,
        Err(failure) => format!("{failure}; {note}"),
    }))
}

fn summary(report: &OutageReport) -> String {
    let running = format!("job processes that still run: {}", report.jobs().count());
    match report.first_kill_in_ms() {
        Some(left_ms) => {
            format!("{running}; without the store, the first is killed in {}", show::span(left_ms))
        }
        None => running,
    }
}

/// Prints the running jobs, for `cluster status`.
pub(super) fn print(report: &OutageReport) -> io::Result<()> {
    show::line("")?;
    show::line(format_args!(
        "the store has been unavailable for at least {}",
        show::span(report.stale_ms.unwrap_or(0))
    ))?;
    show::line(summary(report))?;
    let mut rows = Vec::new();
    for (node, job) in report.jobs() {
        let left = node.kills_in_ms(job).map_or_else(|| "never".to_owned(), show::span);
        rows.push(vec![job.job.to_string(), job.name.clone(), job.process.clone(), node.node.clone(), left]);
    }
    if !rows.is_empty() {
        show::table(&["job", "name", "process", "node", "killed-in"], &rows)?;
    }
    for risk in report.risks() {
        show::toned_line("", Some(Tone::Warning), "warning:", format!(" {}", show::one_line(&risk)))?;
    }
    if !rows.is_empty() {
        show::line("to stop a job, run metactl job kill JOB")?;
    }
    Ok(())
}

/// Implements `job kill`.
pub(super) async fn kill(globals: &Globals, id: &JobId) -> CommandResult {
    let killed = globals.client().kill_job(id).await?;
    for risk in killed.risks() {
        eprintln!("warning: {}", show::one_line(&risk));
    }
    if globals.json() {
        show::json_line(&killed)?;
        return Ok(OK);
    }
    for (node, job) in killed.jobs() {
        show::line(format_args!("killed {} of job {id} on {}", job.process, node.node))?;
    }
    eprintln!("the job is cancelled when the store is back; a deployment then starts its next job");
    Ok(OK)
}
