//! Lists and kills the running attempts without the store.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use client_runtime::blocking::blocking;
use client_runtime::node_api::error::{ApiError, bad_request};
use records::JobId;
use rest_types::NodeJobs;
use tokio::time::{sleep, timeout};

use crate::job::kills;
use crate::state::NodeState;
use crate::supervisor::pipes::AttemptName;

/// How long each access to the disk may delay a kill.
const DISK_WITHIN: Duration = Duration::from_secs(1);
/// Shorter than the time for which a dispatcher waits.
const EXIT_WITHIN: Duration = Duration::from_secs(7);
const EXIT_POLL: Duration = Duration::from_millis(50);

pub(super) async fn list(State(node): State<Arc<NodeState>>) -> Json<NodeJobs> {
    let jobs = running(&node, None).await.into_iter().map(|name| name.row).collect();
    let witnesses = node.pipes.fences().into_iter().flat_map(|fence| fence.witnesses);
    Json(NodeJobs {
        node: node.options.name.clone(),
        error: None,
        jobs,
        witnesses: witnesses.map(|witness| witness.url).collect(),
        promise_error: node.witnesses.problem.lock().clone(),
    })
}

/// Responds with the killed attempts, once their processes are dead.
pub(super) async fn kill(
    State(node): State<Arc<NodeState>>,
    Path(job): Path<String>,
) -> Result<Json<NodeJobs>, ApiError> {
    let job: JobId = job.parse().map_err(|_| bad_request("expected a job id"))?;
    let mut report = NodeJobs { node: node.options.name.clone(), ..NodeJobs::default() };
    let attempts =
        timeout(DISK_WITHIN, running(&node, Some(&job))).await.unwrap_or_else(|_| listed(&node, Some(&job)));
    report.jobs = attempts.iter().map(|name| name.row.clone()).collect();
    if attempts.is_empty() {
        return Ok(Json(report));
    }
    let noted =
        timeout(DISK_WITHIN, blocking(move || attempts.iter().try_for_each(|name| kills::note(&name.dir))))
            .await;
    node.pipes.kill(&job);
    tracing::warn!(%job, "killing a job at the request of an admin");
    if !matches!(noted, Ok(Ok(()))) {
        tracing::warn!(%job, "failed to note the kill in work-dir; the job may start again before a dispatcher cancels it");
    }
    let exited = async {
        while !running(&node, Some(&job)).await.is_empty() {
            sleep(EXIT_POLL).await;
        }
    };
    timeout(EXIT_WITHIN, exited).await.map_err(|_| {
        let text = format!("the job was sent SIGKILL, but its guard has not exited within {EXIT_WITHIN:?}");
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", text)
    })?;
    Ok(Json(report))
}

fn listed(node: &NodeState, of_job: Option<&JobId>) -> Vec<AttemptName> {
    let mut attempts = node.pipes.attempts();
    attempts.retain(|name| of_job.is_none_or(|job| name.row.job == *job));
    attempts
}

/// An attempt without a JobMaster stays listed after its end, so this checks each guard.
async fn running(node: &NodeState, of_job: Option<&JobId>) -> Vec<AttemptName> {
    let attempts = listed(node, of_job);
    blocking(move || attempts.into_iter().filter(|name| name.dir.running_guard().is_some()).collect()).await
}
