//! Reports the status of jobs and cancels them, in Flink's response formats.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::{RestError, respond};
use http::StatusCode;
use records::record::{Engine, JobState};
use rest_types::ErrorResponse;
use serde_json::json;

use crate::api::jobs::lookup::{cause_of, facts, job_in_path, one_job};
use crate::error::ApiError;
use crate::params::{actor_of, flag_of, freshness_of, job_id_in_path, query_of};
use crate::services::cancel::cancel_job;
use crate::state::AppState;

/// Handles `GET /jobs/:jobid`, which returns a job's details.
pub(crate) async fn details(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let job = job_in_path(&app, &id, freshness_of(&request)?).await?;
    Ok(respond::ok(&facts(&job).details(now_ms())))
}

/// Handles `GET /jobs/:jobid/status`. An unknown job gets 404, not Flink's 500; Flink's clients accept both.
pub(crate) async fn status(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let job = job_in_path(&app, &id, freshness_of(&request)?).await?;
    let mut status = json!({ "status": job.state().as_str() });
    // While Flink is unreachable the state comes from the record, and may be out of date.
    if let (Engine::Flink, Some(reason)) = (job.job.spec.engine, &job.job.waiting) {
        status["waiting"] = json!(reason.message());
    }
    Ok(respond::ok(&status))
}

/// Handles `GET /jobs/:jobid/execution-result`, which `bin/flink` polls.
pub(crate) async fn execution_result(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let id = job_id_in_path(&id)?;
    let job = one_job(&app, &id, freshness_of(&request)?).await?;
    let job = &job.job;
    let outcome = match job.state {
        JobState::Finished => "SUCCEEDED",
        JobState::Failed => "FAILED",
        JobState::Canceled => "CANCELED",
        _ => return Ok(respond::ok(&json!({ "status": { "id": "IN_PROGRESS" } }))),
    };
    let ended = job.ended_at_ms.unwrap_or(job.admitted_at_ms);
    let mut result = json!({
        "id": id.as_str(),
        "name": job.spec.name,
        "application-status": outcome,
        "accumulator-results": {},
        "net-runtime": ended.saturating_sub(job.admitted_at_ms),
        "start-time": job.admitted_at_ms,
        "end-time": ended,
    });
    if let (JobState::Failed, Some(exit)) = (job.state, &job.exit) {
        let (class, text) = cause_of(exit);
        result["failure-cause"] = json!({ "class": class, "stack-trace": text });
    }
    Ok(respond::ok(&json!({ "status": { "id": "COMPLETED" }, "job-execution-result": result })))
}

/// Cancels a job.
///
/// The response comes once the request is stored, and the job's node then stops the job.
#[utoipa::path(patch, path = "/jobs/{jobid}", tag = "runs", operation_id = "job_cancel",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits"),
        ("mode" = Option<String>, Query, description = "`cancel`, which is the default"),
        ("force" = Option<bool>, Query, description = "End a job that waits for an unreachable host immediately")),
    responses((status = 202, description = "The job is being cancelled", body = Object),
        (status = 404, description = "The job does not exist", body = ErrorResponse),
        (status = 409, description = "The job has already finished or failed", body = ErrorResponse)))]
pub(crate) async fn cancel(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let id = job_id_in_path(&id)?;
    let query = query_of(&request)?;
    check_mode(query.non_empty("mode").unwrap_or("cancel"))?;
    let actor = actor_of(&request);
    cancel_job(&app, &id, flag_of(&query, "force")?, &actor).await?;
    Ok(respond::empty(StatusCode::ACCEPTED))
}

/// Handles `GET /jobs/:jobid/yarn-stop`. It works like [`cancel`], but defaults to the mode `stop`, which Flink has
/// removed.
pub(crate) async fn stop(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let id = job_id_in_path(&id)?;
    check_mode(query_of(&request)?.non_empty("mode").unwrap_or("stop"))?;
    let actor = actor_of(&request);
    cancel_job(&app, &id, false, &actor).await?;
    Ok(respond::empty(StatusCode::ACCEPTED))
}

fn check_mode(mode: &str) -> Result<(), RestError> {
    match mode.trim().to_ascii_lowercase().as_str() {
        "cancel" => Ok(()),
        "stop" => {
            let text = "The termination mode \"stop\" has been removed. To stop a Flink job gracefully with a savepoint, \
                        POST to \"jobs/:jobId/stop\". To end a job without a savepoint, use mode=cancel.";
            Err(RestError::handler(StatusCode::PERMANENT_REDIRECT, text))
        }
        _ => Err(RestError::bad_query_parameter("mode", mode)),
    }
}
