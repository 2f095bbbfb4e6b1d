//! Reports why the TaskManagers of an application are missing from its JobManager.
//!
//! Each TaskManager is a job that restarts without limit, on any node. Its record has the cause of its last failure.

use cluster_member::now_ms;
use records::View;
use records::applications::{TaskManagerRow, report, start_failure};
use records::record::{Exit, Job, JobState};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::engine::flink::{Flink, PERIOD};
use crate::job::owner::Owner;

/// Keeps `cause` up to date with the last failure of a missing TaskManager. Returns once the application must fail,
/// because no TaskManager can start.
pub(super) async fn until_no_task_manager_starts(
    owner: &Owner,
    flink: &Flink,
    cause: &watch::Sender<Option<String>>,
) -> Exit {
    let mut polls = flink.polls();
    loop {
        // Follows the pace of the polls, except for hurried ones.
        let _ = tokio::join!(sleep(PERIOD), polls.changed());
        let Ok(present) = flink.cluster.task_managers().await else { continue };
        let job = owner.cached();
        let Some((mut application, job)) = job.and_then(|job| Some((job.application()?, job))) else {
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
        cause.send_replace(missing.iter().find_map(|row| recent_failure(owner, row)));
    }
}

/// Reads from the store, because the watch cache has only this node's jobs.
async fn missing(owner: &Owner, job: &Job, present: &[String]) -> Vec<TaskManagerRow> {
    let view = View::load(&*owner.host.kv, TaskManagerRow::scope(&owner.id, job)).await;
    let rows = view.map(|view| TaskManagerRow::all(&view, &owner.id, job)).unwrap_or_default();
    rows.into_iter().filter(|row| !present.contains(&row.name)).collect()
}

/// A TaskManager that started long ago is missing for another reason, such as a new JobManager.
fn recent_failure(owner: &Owner, row: &TaskManagerRow) -> Option<String> {
    let age_ms = now_ms().saturating_sub(row.started_at_ms);
    let is_starting = u128::from(age_ms) < owner.host.options.host.flink_start_timeout.as_millis();
    let failure = row.failure.as_ref().filter(|_| is_starting || row.state != JobState::Running)?;
    Some(format!("{} has failed: {failure}", row.name))
}
