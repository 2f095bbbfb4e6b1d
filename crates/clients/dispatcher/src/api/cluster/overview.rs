//! Handles `/overview`, `/config`, `/taskmanagers` and `/nodes`, which report the live nodes and their load.

use axum::extract::{Request, State};
use axum::response::Response;
use flink_api::answers::{Config, Features, Overview};
use flink_api::respond;
use records::live::count_jobs;
use records::record::JobState;
use rest_types::Nodes;
use serde_json::{Value, json};

use crate::api::cluster::node_facts::NodeFacts;
use crate::api::cluster::version::{COMMIT, VERSION};
use crate::error::ApiError;
use crate::flink_proxy::merge_overview;
use crate::params::{QueryParameters as _, Stale, freshness_of};
use crate::state::AppState;
use crate::state::reader::StoreReader;

/// Handles `GET /overview`, which counts nodes, slots and jobs.
pub(crate) async fn overview(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let freshness = freshness_of(&request)?;
    let counts = count_jobs(&StoreReader::new(&app, freshness)).await?;
    let known = app.live_jobs(freshness).await?;
    let nodes: Vec<_> = NodeFacts::all(&known)?.into_iter().filter(|n| n.node.runs_jobs()).collect();
    // A proxied Flink cluster counts its own jobs.
    let (is_proxy, size) = (app.flink.is_some(), |count: u64| usize::try_from(count).unwrap_or(usize::MAX));
    let jobs_running = if is_proxy {
        known.iter().filter(|(_, job)| job.spec.engine.is_process() && !job.state.is_terminal()).count()
    } else {
        size(counts.active())
    };
    let ended = |state| {
        let on_flink = if is_proxy { counts.ended_on_flink(state) } else { 0 };
        size(counts.ended(state).saturating_sub(on_flink))
    };
    let ours = Overview {
        taskmanagers: nodes.len(),
        slots_total: nodes.iter().map(NodeFacts::slots).sum(),
        slots_available: nodes.iter().map(|node| node.free).sum(),
        jobs_running,
        jobs_finished: ended(JobState::Finished),
        jobs_cancelled: ended(JobState::Canceled),
        jobs_failed: ended(JobState::Failed),
        flink_version: VERSION.to_owned(),
        flink_commit: COMMIT.to_owned(),
    };
    drop(known);
    Ok(respond::ok(&merge_overview(&app, ours).await))
}

/// Handles `GET /config`, which configures Flink's web UI.
pub(crate) async fn config(State(app): State<AppState>) -> Response {
    respond::ok(&Config {
        refresh_interval: 3_000,
        timezone_name: "Coordinated Universal Time",
        timezone_offset: 0,
        flink_version: VERSION.to_owned(),
        flink_revision: COMMIT.to_owned(),
        features: Features {
            web_submit: app.options.web_submit,
            web_cancel: true,
            web_rescale: false,
            web_history: false,
        },
    })
}

/// Handles `GET /taskmanagers`, which lists the nodes.
pub(crate) async fn task_managers(
    State(app): State<AppState>,
    request: Request,
) -> Result<Response, ApiError> {
    let known = app.hosted_jobs(freshness_of(&request)?).await?;
    let nodes = NodeFacts::all(&known)?.into_iter().filter(|node| node.node.runs_jobs());
    let nodes: Vec<Value> = nodes.map(|node| node.to_task_manager()).collect();
    Ok(respond::ok(&json!({ "taskmanagers": nodes })))
}

/// Lists the live dispatchers and nodes.
#[utoipa::path(get, path = "/nodes", tag = "nodes", operation_id = "nodes", params(Stale),
    responses((status = 200, description = "The live processes", body = Nodes)))]
pub(crate) async fn nodes(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let freshness = Stale::of(&request)?.freshness();
    let known = app.hosted_jobs(freshness).await?;
    let mut nodes: Vec<_> = NodeFacts::all(&known)?.into_iter().map(NodeFacts::into_row).collect();
    drop(known);
    if nodes.iter().any(|node| node.draining && !node.cordoned) {
        let awaited = app.awaited_packages(freshness).await?;
        for node in &mut nodes {
            node.awaited_packages = awaited.get(&node.node).copied().unwrap_or(0);
        }
    }
    Ok(respond::ok(&Nodes::from(nodes)))
}
