//! Handles `GET /jobs/:jobid/creator`. It is a route of its own, because older Flink clients reject unknown fields.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use records::keys::{FlinkJobKey, JobKey};
use records::ownership::job_scope;
use rest_types::{ErrorResponse, JobCreator};

use crate::error::{ApiError, no_job};
use crate::params::{job_id_in_path, parameters_of};
use crate::state::AppState;

/// Returns the user who created a job.
#[utoipa::path(get, path = "/jobs/{jobid}/creator", tag = "runs", operation_id = "job_creator",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits")),
    responses((status = 200, description = "The job and its creator", body = JobCreator),
        (status = 404, description = "The store has no record of the job", body = ErrorResponse)))]
pub(crate) async fn creator(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let id = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    parameters_of(&request, &[])?;
    let view = app.fresh(job_scope(&id)).await?;
    match (view.get(&JobKey::new(&id))?, view.get(&FlinkJobKey::new(&id))?) {
        (Some(job), _) => Ok(respond::ok(&JobCreator::new(id, &job.value))),
        (None, Some(job)) => Ok(respond::ok(&JobCreator::new(id, &job.value))),
        (None, None) => Err(no_job(&id).into()),
    }
}
