//! Routes Flink's REST API. Routes that need a Flink cluster return 501 unless they are proxied.
//!
//! docs/reference/flink-compat.md lists every route. Any other path returns Flink's 404.

use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::routing::{MethodFilter, delete, get, on, post};
use flink_api::RestError;
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use crate::api::{cluster, jars, jobs};
use crate::error::needs_flink;
use crate::params::{check_ids, raw_path};
use crate::state::AppState;

/// The routes that only a Flink cluster can serve.
const NEEDS_FLINK: &[(MethodFilter, &str)] = &[
    (MethodFilter::GET, "/applications/overview"),
    (MethodFilter::GET, "/applications/{applicationid}"),
    (MethodFilter::POST, "/applications/{applicationid}/cancel"),
    (MethodFilter::GET, "/applications/{applicationid}/exceptions"),
    (MethodFilter::GET, "/applications/{applicationid}/jobmanager/config"),
    (MethodFilter::DELETE, "/datasets/{datasetid}"),
    (MethodFilter::GET, "/datasets/delete/{triggerid}"),
    (MethodFilter::GET, "/jobmanager/metrics"),
    (MethodFilter::GET, "/jobmanager/profiler"),
    (MethodFilter::POST, "/jobmanager/profiler"),
    (MethodFilter::GET, "/jobmanager/profiler/{filename}"),
    (MethodFilter::GET, "/jobmanager/thread-dump"),
    (MethodFilter::POST, "/jobs"),
    (MethodFilter::GET, "/jobs/metrics"),
    (MethodFilter::POST, "/jobs/{jobid}/checkpoints"),
    (MethodFilter::GET, "/jobs/{jobid}/checkpoints/{triggerid}"),
    (MethodFilter::PATCH, "/jobs/{jobid}/clientHeartbeat"),
    (MethodFilter::POST, "/jobs/{jobid}/coordinators/{operatorid}"),
    (MethodFilter::GET, "/jobs/{jobid}/jobmanager/environment"),
    (MethodFilter::GET, "/jobs/{jobid}/jobmanager/log-url"),
    (MethodFilter::GET, "/jobs/{jobid}/rescales/config"),
    (MethodFilter::GET, "/jobs/{jobid}/rescales/details/{rescaleuuid}"),
    (MethodFilter::GET, "/jobs/{jobid}/rescales/history"),
    (MethodFilter::GET, "/jobs/{jobid}/rescales/overview"),
    (MethodFilter::GET, "/jobs/{jobid}/rescales/summary"),
    (MethodFilter::PATCH, "/jobs/{jobid}/rescaling"),
    (MethodFilter::GET, "/jobs/{jobid}/rescaling/{triggerid}"),
    (MethodFilter::GET, "/jobs/{jobid}/resource-requirements"),
    (MethodFilter::PUT, "/jobs/{jobid}/resource-requirements"),
    (MethodFilter::POST, "/jobs/{jobid}/savepoints"),
    (MethodFilter::GET, "/jobs/{jobid}/savepoints/{triggerid}"),
    (MethodFilter::POST, "/jobs/{jobid}/stop"),
    (MethodFilter::GET, "/jobs/{jobid}/taskmanagers/{taskmanagerid}/log-url"),
    (MethodFilter::POST, "/savepoint-disposal"),
    (MethodFilter::GET, "/savepoint-disposal/{triggerid}"),
    (MethodFilter::GET, "/taskmanagers/metrics"),
    (MethodFilter::GET, "/taskmanagers/{taskmanagerid}/log"),
    (MethodFilter::GET, "/taskmanagers/{taskmanagerid}/logs"),
    (MethodFilter::GET, "/taskmanagers/{taskmanagerid}/logs/{filename}"),
    (MethodFilter::GET, "/taskmanagers/{taskmanagerid}/metrics"),
    (MethodFilter::GET, "/taskmanagers/{taskmanagerid}/profiler"),
    (MethodFilter::POST, "/taskmanagers/{taskmanagerid}/profiler"),
    (MethodFilter::GET, "/taskmanagers/{taskmanagerid}/profiler/{filename}"),
    (MethodFilter::GET, "/taskmanagers/{taskmanagerid}/stdout"),
    (MethodFilter::GET, "/taskmanagers/{taskmanagerid}/thread-dump"),
];

/// The routes below a vertex. They return 404, because a process job has no vertices.
const VERTEX_ROUTES: [&str; 14] = [
    "accumulators",
    "backpressure",
    "flamegraph",
    "jm-operator-metrics",
    "metrics",
    "subtasks/accumulators",
    "subtasks/metrics",
    "subtasks/{subtaskindex}",
    "subtasks/{subtaskindex}/metrics",
    "subtasks/{subtaskindex}/attempts/{attempt}",
    "subtasks/{subtaskindex}/attempts/{attempt}/accumulators",
    "subtasktimes",
    "taskmanagers",
    "watermarks",
];

/// Returns a router with all of Flink's routes.
pub(crate) fn routes() -> Router<AppState> {
    let served = cluster_routes().merge(job_routes()).merge(described_routes());
    NEEDS_FLINK.iter().fold(served, |router, (method, path)| router.route(path, on(*method, not_implemented)))
}

/// Returns the routes that are also in the OpenAPI document, because a client of `/run-async` needs them.
pub(crate) fn described_routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(utoipa_axum::routes!(jars::lifecycle::upload))
        .routes(utoipa_axum::routes!(jobs::lifecycle::cancel))
}

fn cluster_routes() -> Router<AppState> {
    Router::new()
        .route("/jars", get(jars::lifecycle::list))
        .route("/jars/{jarid}", delete(jars::lifecycle::delete))
        .route("/jars/{jarid}/run", post(jars::run::run))
        .route("/jars/{jarid}/run-application", post(jars::application::run_application))
        .route("/jars/{jarid}/plan", get(jars::lifecycle::plan).post(jars::lifecycle::plan))
        .route("/overview", get(cluster::overview::overview))
        .route("/config", get(cluster::overview::config))
        .route("/datasets", get(cluster::job_manager::datasets))
        .route("/jobmanager/config", get(cluster::job_manager::config))
        .route("/jobmanager/environment", get(cluster::job_manager::environment))
        .route("/jobmanager/logs", get(cluster::job_manager::logs))
        .route("/jobmanager/logs/{filename}", get(cluster::job_manager::no_log))
        .route("/jobmanager/log", get(cluster::job_manager::no_log))
        .route("/jobmanager/stdout", get(cluster::job_manager::no_log))
        .route("/taskmanagers", get(cluster::overview::task_managers))
        .route("/taskmanagers/{taskmanagerid}", get(cluster::task_manager::details))
}

fn job_routes() -> Router<AppState> {
    let vertex = "/jobs/{jobid}/vertices/{vertexid}";
    let router = VERTEX_ROUTES.iter().fold(Router::new(), |router, below| {
        router.route(&format!("{vertex}/{below}"), get(jobs::details::no_vertex))
    });
    router
        .route(vertex, get(jobs::details::no_vertex))
        .route("/jobs", get(jobs::list::list))
        .route("/jobs/overview", get(jobs::list::overview))
        .route("/jobs/{jobid}", get(jobs::lifecycle::details))
        .route("/jobs/{jobid}/status", get(jobs::lifecycle::status))
        .route("/jobs/{jobid}/execution-result", get(jobs::lifecycle::execution_result))
        .route("/jobs/{jobid}/yarn-cancel", get(jobs::lifecycle::cancel))
        .route("/jobs/{jobid}/yarn-stop", get(jobs::lifecycle::stop))
        .route("/jobs/{jobid}/accumulators", get(jobs::details::accumulators))
        .route("/jobs/{jobid}/config", get(jobs::details::config))
        .route("/jobs/{jobid}/exceptions", get(jobs::details::exceptions))
        .route("/jobs/{jobid}/jobmanager/config", get(jobs::details::job_manager_config))
        .route("/jobs/{jobid}/metrics", get(jobs::details::metrics))
        .route("/jobs/{jobid}/plan", get(jobs::details::plan))
        .route("/jobs/{jobid}/checkpoints", get(jobs::checkpoints::checkpoints))
        .route("/jobs/{jobid}/checkpoints/config", get(jobs::checkpoints::config))
        .route("/jobs/{jobid}/checkpoints/details/{checkpointid}", get(jobs::checkpoints::details))
        .route(
            "/jobs/{jobid}/checkpoints/details/{checkpointid}/subtasks/{vertexid}",
            get(jobs::checkpoints::details),
        )
}

/// Explains why a route that only Flink has was not forwarded.
async fn not_implemented(
    State(app): State<AppState>,
    parameters: RawPathParams,
    request: Request,
) -> RestError {
    if let Err(error) = check_ids(&parameters) {
        return error;
    }
    let (method, path) = (request.method(), raw_path(&request));
    if app.flink.is_none() {
        return needs_flink(method, &path);
    }
    let reason = match parameters.iter().find(|(name, _)| *name == "jobid") {
        Some((_, job)) => {
            format!("job {job} runs as a process, not on the cluster; submit it with engine flink")
        }
        None => {
            "this dispatcher forwards it only with engine = \"flink\"; send it to a JobManager".to_owned()
        }
    };
    RestError::new(
        StatusCode::NOT_IMPLEMENTED,
        format!("{method} {} needs a Flink cluster: {reason}", path.0),
    )
}
