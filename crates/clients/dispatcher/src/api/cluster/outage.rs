//! Handles `/outage`, which lists and kills running jobs without the store.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use rest_types::{ErrorResponse, OutageReport};

use crate::error::ApiError;
use crate::params::{actor_of, job_id_in_path, parameters_of};
use crate::services::outage;
use crate::state::AppState;

/// Lists the jobs that are running, and for how long they can run without the store.
///
/// The dispatcher asks each node, and waits 2 seconds for it. It needs no quorum.
#[utoipa::path(get, path = "/outage", tag = "nodes", operation_id = "outage",
    responses((status = 200, description = "The report of each node", body = OutageReport)))]
pub(crate) async fn report(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    Ok(respond::ok(&outage::report(&app.visible_to(request.extensions())).await?))
}

/// Kills a job's processes through their nodes, while the store is unavailable.
///
/// The job is cancelled when the store is back. In a secured cluster this needs a client certificate.
#[utoipa::path(post, path = "/outage/jobs/{jobid}/kill", tag = "nodes", operation_id = "outage_kill",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits")),
    responses((status = 200, description = "The processes that were killed, and the nodes that did not respond", body = OutageReport),
        (status = 404, description = "No node runs a process of the job", body = ErrorResponse),
        (status = 409, description = "The store is available, so the job can be cancelled", body = ErrorResponse),
        (status = 502, description = "No node has confirmed a kill, and one has not responded", body = ErrorResponse)))]
pub(crate) async fn kill(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let id = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    let actor = actor_of(&request);
    Ok(respond::ok(&outage::kill(&app, id, actor).await?))
}
