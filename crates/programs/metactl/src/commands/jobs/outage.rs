//! Shows and kills jobs while the store is unavailable.
//!
//! A command that has printed stale records exits 3, as it would without them, so that no script takes them for current.

use std::{collections::BTreeSet, io};

use clap::ArgMatches;
use ctl_client::{
    cli::Globals,
    client::JobName,
    exit::{CommandResult, Failure, OK, PIPE_CLOSED},
    show::{self, Tone},
};
use records::JobId;
use rest_types::OutageReport;
use serde_json::json;

/// True for the commands that use the last known records during an outage.
pub(crate) fn accepts_stale(matches: &ArgMatches) -> bool {
    let Some((subject, below)) = matches.subcommand() else { return false };
    matches!(
        (subject, below.subcommand_name().unwrap_or_default()),
        ("run" | "job" | "deployment" | "schedule", "list" | "status" | "describe" | "logs")
            | ("node" | "icp", "list")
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
pub(crate) async fn second_try(globals: &Globals, failure: Failure) -> Result<Globals, Failure> {
    match through_dispatchers(globals).await {
        Ok(globals) if report(&globals).await.is_some() => Ok(globals),
        Ok(_) => Err(failure),
        Err(_) => Err(with_hint(globals, failure)),
    }
}

/// Names the outage as the cause of a failure, which by itself blames one replica.
pub(crate) async fn explained(globals: &Globals, failure: Failure) -> Failure {
    match report(globals).await {
        Some(_) => failure.with_context("the store is unavailable (see metactl cluster status)"),
        None => failure,
    }
}

/// Says how to see the jobs of a cluster of which no replica responds. A single address without TLS is more likely to be wrong.
pub(crate) fn with_hint(globals: &Globals, failure: Failure) -> Failure {
    let may_be_wrong = globals.endpoints.len() < 2 && !globals.tls.is_configured();
    if may_be_wrong || !globals.dispatchers.is_empty() {
        return failure;
    }
    let context = globals.implied_context.as_ref().map(|path| format!(" --context {}", path.display()));
    failure.with_note(&format!(
        "to reach the running jobs without a replica, pass --dispatcher URL{}",
        context.unwrap_or_default()
    ))
}

/// Returns the nodes' report, if a dispatcher responds and cannot read the store either.
pub(crate) async fn report(globals: &Globals) -> Option<OutageReport> {
    let globals = Globals { accepts_stale: false, ..through_dispatchers(globals).await.ok()? };
    if globals.dispatchers.is_empty() {
        return None;
    }
    globals.client().outage().await.ok().filter(|report| report.stale_ms.is_some())
}

/// Ends a command. If it has used stale records, this says what still runs, and fails.
pub(crate) async fn conclude(globals: &Globals, result: CommandResult) -> CommandResult {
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
pub(crate) fn print(report: &OutageReport) -> io::Result<()> {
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

/// Implements `cluster status` if no replica can be asked. Returns `None` unless there is an outage.
pub(crate) async fn status_without_store(globals: &Globals) -> Option<Failure> {
    let report = report(globals).await?;
    let printed = if globals.json() { show::json_line(&json!({ "outage": report })) } else { print(&report) };
    Some(printed.map_or_else(Into::into, |()| Failure::unavailable("the store is unavailable")))
}

/// Implements `job kill`.
pub(super) async fn kill(globals: &Globals, name: &JobName) -> CommandResult {
    let no_replica = |failure| with_hint(globals, failure);
    let globals = &through_dispatchers(globals).await.map_err(no_replica)?;
    if globals.dispatchers.is_empty() {
        return Err(Failure::unavailable("no dispatcher is alive"));
    }
    // The dispatcher may have no records, so the nodes' report comes first.
    let id = match running_job(&globals.client().outage().await?, name.as_trigger().as_str())? {
        Some(id) => id,
        None => {
            name.job(
                Globals { accepts_stale: true, staleness: Default::default(), ..globals.clone() }.client(),
            )
            .await?
        }
    };
    let killed = globals.client().kill_job(&id).await?;
    if globals.json() {
        show::json_line(&killed)?;
    } else {
        for (node, job) in killed.jobs() {
            show::line(format_args!("killed {} of job {id} on {}", job.process, node.node))?;
        }
        eprintln!("the job is cancelled when the store is back; a deployment then starts its next job");
    }
    let has_one_process = killed.jobs().all(|(_, job)| job.process == "main");
    match killed.risks().join("; ") {
        unknown if unknown.is_empty() || has_one_process => Ok(OK),
        unknown => {
            Err(Failure::unavailable(format!("further processes of the job may still run: {unknown}")))
        }
    }
}

/// Finds a running job by its id or by the name that `cluster status` shows.
fn running_job(report: &OutageReport, name: &str) -> Result<Option<JobId>, Failure> {
    let named = report.jobs().map(|(_, row)| row).filter(|row| row.name == name || row.job.as_str() == name);
    let mut ids: BTreeSet<_> = named.map(|row| row.job.clone()).collect();
    if ids.len() > 1 {
        return Err(Failure::usage(format!(
            "several running jobs have the name {name}: pass an id from metactl cluster status"
        )));
    }
    Ok(ids.pop_first())
}
