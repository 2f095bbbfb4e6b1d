//! Lists and describes deployments.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::respond;
use rest_types::{DeploymentDetails, DeploymentMetrics, Deployments, ErrorResponse};

use crate::error::ApiError;
use crate::params::{actor_of, parameters_of};
use crate::services::deployments;
use crate::state::AppState;

/// Lists the deployments.
#[utoipa::path(get, path = "/deployments", tag = "deployments", operation_id = "deployment_list",
    responses((status = 200, description = "The deployments", body = Deployments)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    parameters_of(&request, &[])?;
    Ok(respond::ok(&deployments::list(&app).await?))
}

/// Describes a deployment with its generations and savepoints.
#[utoipa::path(get, path = "/deployments/{name}", tag = "deployments", operation_id = "deployment_describe",
    params(("name" = String, Path, description = "The deployment's name")),
    responses((status = 200, description = "The deployment", body = DeploymentDetails),
        (status = 404, description = "There is no such deployment", body = ErrorResponse)))]
pub(crate) async fn describe(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    Ok(respond::ok(&deployments::details(&app, &name, &actor_of(&request)).await?))
}

/// Returns the rates, the lag and the bottleneck of a deployment's Flink job, and the totals of its last hour.
///
/// Each dispatcher collects the samples from the nodes and keeps them in memory, so its history begins with its own start.
#[utoipa::path(get, path = "/deployments/{name}/metrics", tag = "deployments", operation_id = "deployment_metrics",
    params(("name" = String, Path, description = "The deployment's name")),
    responses((status = 200, description = "The measurements", body = DeploymentMetrics),
        (status = 404, description = "There is no such deployment", body = ErrorResponse)))]
pub(crate) async fn metrics(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    Ok(respond::ok(&deployments::metrics(&app, &name).await?))
}
