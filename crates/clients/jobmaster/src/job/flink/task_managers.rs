//! Reports why the TaskManagers of an application are missing from its JobManager.
//!
//! Each TaskManager is a job that restarts without limit, on any node. Its record has the cause of its last failure.

use std::time::Duration;

use client_runtime::now_ms;
use flink_api::cluster::Cluster;
use records::View;
use records::applications::{TaskManagerRow, report, start_failure};
use records::record::{Exit, Job, JobState};
use tokio::sync::watch;
use tokio::time::sleep;

use super::onsets::Onsets;
use crate::engine::flink::{Flink, PERIOD};
use crate::job::owner::Owner;

/// A TaskManager starts and registers within this time, unless its host is very busy.
const REGISTRATION_DUE: Duration = Duration::from_secs(30);

/// Keeps `cause` up to date with the reason why a TaskManager is missing. Returns once the application must fail,
/// because no TaskManager can start.
pub(super) async fn until_no_task_manager_starts(
    owner: &Owner,
    flink: &Flink,
    cause: &watch::Sender<Option<String>>,
) -> Exit {
    let mut polls = flink.polls();
    let mut unregistered = Onsets::default();
    loop {
        // Follows the pace of the polls, except for hurried ones.
        let _ = tokio::join!(sleep(PERIOD), polls.changed());
        let Ok(present) = flink.cluster.task_managers().await else { continue };
        let job = owner.cached();
        let Some((mut application, job)) = job.and_then(|job| Some((job.application()?.clone(), job))) else {
            continue;
        };
        if !present.is_empty() && !application.has_had_task_manager {
            application.has_had_task_manager = true;
            owner
                .note(|view| {
                    report(view, &owner.id, owner.epoch, |application| {
                        application.has_had_task_manager = true
                    })
                })
                .await;
        }
        let is_complete = present.len() >= application.needed_task_managers();
        let missing = if is_complete { Vec::new() } else { missing(owner, &job, &present).await };
        if let Some(exit) = start_failure(&application, &missing) {
            return exit;
        }
        let attempt = |row: &TaskManagerRow| (row.name.clone(), row.attempt);
        unregistered.observe(missing.iter().filter(|row| row.state == JobState::Running).map(attempt));
        // After a failover, a TaskManager that has run for long needs time to register again.
        let is_overdue = |row: &&TaskManagerRow| {
            unregistered.get(&attempt(row)).is_some_and(|seen| seen.elapsed() >= REGISTRATION_DUE)
        };
        cause.send_replace(match missing.iter().find(is_overdue) {
            Some(row) => Some(describe_unregistered(flink, row).await),
            None => missing.iter().find_map(|row| recent_failure(owner, row)),
        });
    }
}

async fn describe_unregistered(flink: &Flink, row: &TaskManagerRow) -> String {
    format!(
        "{} runs on node {}, but has not registered with {}: check that the nodes reach each other on the ports of \
         engine.flink.listen-range",
        row.name,
        row.node.as_deref().unwrap_or_default(),
        describe_job_manager(&flink.cluster).await
    )
}

/// Names the JobManager with the address at which TaskManagers register. Flink puts the port that it has bound into its
/// settings.
pub(super) async fn describe_job_manager(cluster: &Cluster) -> String {
    let settings = cluster.settings().await.unwrap_or_default();
    match (settings.get("jobmanager.rpc.address"), settings.get("jobmanager.rpc.port")) {
        (Some(host), Some(port)) => format!("its JobManager at {host}:{port}"),
        _ => "its JobManager".to_owned(),
    }
}

/// Reads from the store, because the watch cache has only this node's jobs.
async fn missing(owner: &Owner, job: &Job, present: &[String]) -> Vec<TaskManagerRow> {
    let view = View::load(&*owner.node.kv, TaskManagerRow::scope(&owner.id, job)).await;
    let rows = view.map(|view| TaskManagerRow::all(&view, &owner.id, job)).unwrap_or_default();
    rows.into_iter().filter(|row| !present.contains(&row.name)).collect()
}

/// A TaskManager that started long ago is missing for another reason, such as a new JobManager.
fn recent_failure(owner: &Owner, row: &TaskManagerRow) -> Option<String> {
    let age_ms = now_ms().saturating_sub(row.started_at_ms);
    let is_starting = u128::from(age_ms) < owner.node.options.config.flink_start_timeout.as_millis();
    if !is_starting && row.state == JobState::Running {
        return None;
    }
    let failure = row.failure.as_ref()?;
    Some(format!("{} has failed: {failure}", row.name))
}
