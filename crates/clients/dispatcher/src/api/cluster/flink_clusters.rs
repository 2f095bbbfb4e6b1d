//! Handles `GET /flink-clusters`.

use axum::extract::{Request, State};
use axum::response::Response;
use flink_api::respond;
use rest_types::FlinkClusters;

use crate::error::ApiError;
use crate::params::parameters_of;
use crate::state::AppState;

/// Lists the leading JobManagers of the Flink clusters that use the store for high availability.
#[utoipa::path(get, path = "/flink-clusters", tag = "nodes", operation_id = "flink_cluster_list",
    responses((status = 200, description = "The clusters that have a leader", body = FlinkClusters)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    parameters_of(&request, &[])?;
    Ok(respond::ok(&FlinkClusters::of(&app.fresh(FlinkClusters::scope()).await?)?))
}
