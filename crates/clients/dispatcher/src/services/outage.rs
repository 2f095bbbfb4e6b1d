//! Asks the nodes which jobs they run, and makes them kill one, without the store.

use std::collections::HashSet;
use std::time::Duration;

use flink_api::RestError;
use http::StatusCode;
use records::jobs::KILLED_BY_ADMIN;
use records::nodes::live_nodes;
use records::ownership::Actor;
use records::{JobId, Rejection, Scope};
use rest_types::{NodeJobs, OutageReport};
use retry_policy::Policy;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::cancel::cancel_because;
use crate::error::ApiError;
use crate::services::fan_out::call_all;
use crate::state::{AppState, Freshness};

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node responds once the processes are dead.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Lists the running jobs that the user of `app` may see.
pub(crate) async fn report(app: &AppState) -> Result<OutageReport, ApiError> {
    let mut report = ask_nodes(app, None).await?;
    if app.audience.is_limited() {
        let jobs = app.live_jobs(Freshness::Stale).await?;
        let shown: HashSet<_> =
            jobs.iter().filter(|(_, job)| app.audience.shows(&job.value)).map(|(id, _)| id).collect();
        for node in &mut report.nodes {
            node.jobs.retain(|row| shown.contains(&row.job));
        }
    }
    Ok(report)
}

/// Kills a job's processes on all nodes, because the last known records may not say where they are.
pub(crate) async fn kill(app: &AppState, job: JobId, actor: Actor) -> Result<OutageReport, ApiError> {
    let Some(online) = app.online.clone() else {
        return Err(
            Rejection::wrong_state(format!("the store is available: run metactl job cancel {job}")).into()
        );
    };
    let report = ask_nodes(app, Some(&job)).await?;
    if report.jobs().next().is_none() {
        let unknown = report.risks().join("; ");
        return Err(match unknown.is_empty() {
            true => Rejection::not_found(format!("no node runs job {job}; for a TaskManager name its application, and cancel a job on a session cluster with Flink's own tools")).into(),
            false => RestError::new(StatusCode::BAD_GATEWAY, format!("no node has confirmed a kill of job {job}; {unknown}")).into(),
        });
    }
    // The nodes cancel the job too, unless they are lost before the store is back.
    let cancel = async move {
        let mut backoff = Policy::UNAVAILABLE.start();
        while let Err(error) = cancel_because(&online, &job, false, &actor, KILLED_BY_ADMIN).await
            && RestError::from(error).status().is_server_error()
        {
            sleep(backoff.next_delay()).await;
        }
    };
    tokio::spawn(app.ending.clone().run_until_cancelled_owned(cancel));
    Ok(report)
}

/// Asks each node for its attempts, or to kill those of a job.
async fn ask_nodes(app: &AppState, to_kill: Option<&JobId>) -> Result<OutageReport, ApiError> {
    let mut nodes = app.contact.nodes_in_outage();
    match app.fresh(Scope::nodes()).await {
        Ok(view) => nodes.extend(
            live_nodes(&view)?.into_iter().filter_map(|(id, node)| Some((id.node, node.value.node_address?))),
        ),
        Err(error) if nodes.is_empty() => return Err(error.into()),
        Err(_) => {}
    }
    let reports = nodes.into_iter().map(|(node, address)| async move {
        let response = call(app, &address, to_kill).await;
        let report =
            response.and_then(|body| serde_json::from_value(body).map_err(|error| error.to_string()));
        report.unwrap_or_else(|error| NodeJobs { node, error: Some(error), ..NodeJobs::default() })
    });
    Ok(OutageReport { stale_ms: app.stale_ms(), nodes: call_all(reports).await })
}

async fn call(app: &AppState, address: &str, to_kill: Option<&JobId>) -> Result<Value, String> {
    let Some(job) = to_kill else {
        let response = timeout(REPORT_TIMEOUT, app.nodes.get_json(address, "/attempts")).await;
        let response =
            response.map_err(|_| format!("no response from {address} within {REPORT_TIMEOUT:?}"))?;
        return response.map_err(|error| error.to_string());
    };
    let response = app.nodes.post(address, &format!("/attempts/{job}/kill"), KILL_TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    match response.status {
        StatusCode::OK => Ok(response.body),
        StatusCode::NOT_FOUND => Err("its version cannot kill a job without the store".to_owned()),
        status => Err(response.body["errors"][0]
            .as_str()
            .map_or_else(|| format!("HTTP status {status}"), Into::into)),
    }
}
