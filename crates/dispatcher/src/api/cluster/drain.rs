//! Handles `/nodes/:node/drain`, which starts and cancels the drain of a server node.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use cluster_member::now_ms;
use flink_rest::respond;
use http::StatusCode;
use records::names::check_node;
use records::{Plan, Rejection, Scope, View, nodes};
use rest_model::ErrorResponse;

use crate::error::ApiError;
use crate::params::parameters_of;
use crate::state::AppState;

/// Drains a server node.
///
/// The node takes no new jobs, and releases those that may move. The request does not wait for that. The drain stays in
/// effect until it is cancelled.
#[utoipa::path(put, path = "/nodes/{node}/drain", tag = "nodes", operation_id = "node_drain",
    params(("node" = String, Path, description = "The node's name")),
    responses((status = 200, description = "The drain is requested", body = Object),
        (status = 404, description = "No live node has this name", body = ErrorResponse),
        (status = 409, description = "The process is not a server node", body = ErrorResponse)))]
pub(crate) async fn drain(
    State(app): State<AppState>,
    Path(node): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let now = now_ms();
    commit(&app, &node, |view| nodes::drain(view, &node, now)).await
}

/// Cancels the drain of a server node.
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
    app.commit(&Scope::nodes(), "GET /nodes", planner).await?;
    Ok(respond::empty(StatusCode::OK))
}
