//! Handles `/jobs/:jobid/checkpoints`. A process job responds like a Flink job with checkpointing disabled.

use axum::extract::{Path, RawPathParams, Request, State};
use axum::response::Response;
use flink_api::{RestError, checkpoints as answers, respond};
use http::StatusCode;

use crate::api::jobs::lookup::job_in_path;
use crate::error::ApiError;
use crate::params::{check_ids, freshness_of, path_parameter};
use crate::state::AppState;

/// Handles `GET /jobs/:jobid/checkpoints`, which returns empty statistics.
pub(crate) async fn checkpoints(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    job_in_path(&app, &id, freshness_of(&request)?).await?;
    Ok(respond::ok(&answers::none()))
}

/// Returns Flink's 404 for `GET /jobs/:jobid/checkpoints/config`.
pub(crate) async fn config(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let job = job_in_path(&app, &id, freshness_of(&request)?).await?;
    let text = format!("Checkpointing is not enabled for this job ({}).", job.id);
    Err(RestError::handler(StatusCode::NOT_FOUND, text).into())
}

/// Returns Flink's 404 for `GET /jobs/:jobid/checkpoints/details/:checkpointid` and the route below it.
pub(crate) async fn details(
    State(app): State<AppState>,
    parameters: RawPathParams,
    request: Request,
) -> Result<Response, ApiError> {
    check_ids(&parameters)?;
    let checkpoint = path_parameter(&parameters, "checkpointid");
    if checkpoint.parse::<i64>().is_err() {
        return Err(RestError::bad_path_parameter("checkpointid", checkpoint).into());
    }
    job_in_path(&app, path_parameter(&parameters, "jobid"), freshness_of(&request)?).await?;
    let text = format!("Could not find checkpointing statistics for checkpoint {checkpoint}.");
    Err(RestError::handler(StatusCode::NOT_FOUND, text).into())
}
