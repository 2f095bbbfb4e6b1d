//! Handles `/nodes/:node/drain` and `/nodes/:node/cordon`, which close a node to new jobs and open it again.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::respond;
use http::StatusCode;
use records::names::check_node;
use records::record::TimeLimit;
use records::{Plan, Rejection, View, nodes};
use rest_types::ErrorResponse;

use crate::error::{ApiError, bad_request};
use crate::params::parameters_of;
use crate::state::AppState;

/// Drains a node.
///
/// The node takes no new jobs, and releases those that may move. Other nodes copy its packages. The request does not wait
/// for that: see `used` and `awaited-packages` in `GET /nodes`. The drain stays in effect until it is cancelled.
#[utoipa::path(put, path = "/nodes/{node}/drain", tag = "nodes", operation_id = "node_drain",
    params(("node" = String, Path, description = "The node's name"),
        ("deadline" = Option<String>, Query, description = "How long batch jobs may stay in order to finish, such as 30m")),
    responses((status = 200, description = "The drain is requested", body = Object),
        (status = 404, description = "No known node has this name", body = ErrorResponse),
        (status = 409, description = "The process is not a node", body = ErrorResponse)))]
pub(crate) async fn drain(
    State(app): State<AppState>,
    Path(node): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &["deadline"])?;
    let deadline = query.non_empty("deadline").map(str::parse::<TimeLimit>).transpose();
    let deadline = deadline.map_err(|error| bad_request(format!("deadline: {error}")))?;
    let now = app.clock.now();
    commit(&app, &node, |view| nodes::drain(view, &node, now, deadline.map(TimeLimit::millis))).await
}

/// Cordons a node.
///
/// The node takes no new jobs, and keeps those that it has. `DELETE /nodes/{node}/drain` ends a cordon too.
#[utoipa::path(put, path = "/nodes/{node}/cordon", tag = "nodes", operation_id = "node_cordon",
    params(("node" = String, Path, description = "The node's name")),
    responses((status = 200, description = "The node is cordoned, or is being drained", body = Object),
        (status = 404, description = "No known node has this name", body = ErrorResponse),
        (status = 409, description = "The process is not a node", body = ErrorResponse)))]
pub(crate) async fn cordon(
    State(app): State<AppState>,
    Path(node): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let now = now_ms();
    commit(&app, &node, |view| nodes::cordon(view, &node, now)).await
}

/// Cancels the drain or the cordon of a node.
#[utoipa::path(delete, path = "/nodes/{node}/drain", tag = "nodes", operation_id = "node_drain_cancel",
    params(("node" = String, Path, description = "The node's name")),
    responses((status = 200, description = "The node is not being drained", body = Object)))]
pub(crate) async fn cancel_drain(
    State(app): State<AppState>,
    Path(node): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    commit(&app, &node, |view| nodes::cancel_drain(view, &node)).await
}

async fn commit(
    app: &AppState,
    node: &str,
    planner: impl Fn(&View) -> Result<Plan<()>, Rejection> + Send + Sync,
) -> Result<Response, ApiError> {
    check_node(node)?;
    app.commit(&nodes::departures_scope(), "GET /nodes", planner).await?;
    Ok(respond::empty(StatusCode::OK))
}
