//! Handles `GET /jobs/:jobid/history`.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use records::history::Timeline;
use rest_types::ErrorResponse;

use crate::error::{ApiError, no_job};
use crate::params::{QueryParameters as _, Stale, job_id_in_path};
use crate::services::history::of_job;
use crate::state::AppState;

/// Returns the timeline of a job: its events, its attempts and its failure.
#[utoipa::path(get, path = "/jobs/{jobid}/history", tag = "runs", operation_id = "job_history",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits"), Stale),
    responses((status = 200, description = "The job's timeline", body = Timeline),
        (status = 404, description = "The job does not exist, has expired, or was not submitted as a run", body = ErrorResponse)))]
pub(crate) async fn history(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let id = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    let freshness = Stale::of(&request)?.freshness();
    let timeline = of_job(&app, &id, freshness).await?.ok_or_else(|| no_job(&id))?;
    Ok(respond::ok(&timeline))
}
