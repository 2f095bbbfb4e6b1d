//! Handles `/jobs/:jobid/snapshots`: the checkpoints and savepoints in a job's record, and requests for more.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::{RestError, respond};
use records::jobs::{TakeSavepoint, request_savepoint};
use records::keys::JobKey;
use records::record::Snapshots;
use records::{JobId, Scope, View};
use rest_types::ErrorResponse;

use crate::error::{ApiError, no_job};
use crate::params::{actor_of, flag_of, job_id_in_path, parameters_of};
use crate::state::AppState;

/// Returns the latest checkpoint and the savepoints of a Flink job, also after Flink has dropped it.
#[utoipa::path(get, path = "/jobs/{jobid}/snapshots", tag = "runs", operation_id = "job_snapshots",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits")),
    responses((status = 200, description = "What the job's record has", body = Snapshots),
        (status = 404, description = "The store has no record of the job", body = ErrorResponse)))]
pub(crate) async fn read(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    recorded(&app, &job_id_in_path(&id).map_err(RestError::in_own_words)?).await
}

/// Requests a savepoint of a Flink job, or a stop with one.
///
/// The request survives the failure of any process. Its result appears in the job's `requests`.
#[utoipa::path(post, path = "/jobs/{jobid}/snapshots", tag = "runs", operation_id = "job_savepoint",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits"),
        ("stop" = Option<bool>, Query, description = "Stop the job with the savepoint"),
        ("dir" = Option<String>, Query, description = "The savepoint's parent directory. The default is that of the Flink cluster"),
        ("request-id" = Option<String>, Query, description = "An idempotency key of 1 to 64 visible ASCII characters")),
    responses((status = 200, description = "The request is stored", body = Snapshots),
        (status = 404, description = "The store has no record of the job", body = ErrorResponse),
        (status = 409, description = "The job is not running on Flink, or has another request in progress", body = ErrorResponse)))]
pub(crate) async fn take(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let (query, actor) = (parameters_of(&request, &["stop", "dir", "request-id"])?, actor_of(&request));
    let job = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    let id = query.get("request-id").map_or_else(|| format!("{:016x}", rand::random::<u64>()), Into::into);
    let (stops, dir) = (flag_of(&query, "stop")?, query.get("dir").map(Into::into));
    let request = TakeSavepoint { job: job.clone(), id, stops, dir, now_ms: now_ms() };
    let key = JobKey::new(&job);
    let planner = |view: &View| actor.check(view, &key).and_then(|()| request_savepoint(view, &request));
    app.commit_only_write(&Scope::default().and_key(&key), &format!("GET /jobs/{job}/snapshots"), planner)
        .await?;
    recorded(&app, &job).await
}

async fn recorded(app: &AppState, id: &JobId) -> Result<Response, ApiError> {
    let key = JobKey::new(id);
    let job = app.fresh(Scope::default().and_key(&key)).await?.get(&key)?.ok_or_else(|| no_job(id))?;
    Ok(respond::ok(&job.snapshots))
}
