//! Handles `POST /run-async`, which responds as soon as the run is stored.

use axum::extract::{Request, State};
use axum::response::Response;
use flink_rest::{RestError, answers};
use http::{HeaderName, HeaderValue};

use crate::admission::submission::Submission;
use crate::admission::warnings::{respond_with, warnings_of};
use crate::admission::{admit_run_as, detached};
use crate::api::openapi::{Refused, RunForm, RunRequest, Triggered};
use crate::error::ApiError;
use crate::params::actor_of;
use crate::services::created::with_created;
use crate::state::AppState;

/// The header that marks the response to a retry of a run that was already admitted.
pub const IDEMPOTENCY_REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// Submits a run.
///
/// The response is sent as soon as the run is stored. A retry with the same trigger id returns the same run. Once the
/// whole request has arrived, it is processed even if the client disconnects.
#[utoipa::path(post, path = "/run-async", tag = "runs", operation_id = "run_submit",
    params(("triggerId" = Option<String>, Query, description = "The run's idempotency key. Every field of the body is also a query parameter"),
        ("label" = Option<String>, Query, description = "One label as `KEY=VALUE`. It can be repeated"),
        ("Idempotency-Key" = Option<String>, Header, description = "An alternative to `triggerId`")),
    request_body(content((RunRequest = "application/json"), (RunForm = "multipart/form-data"))),
    responses((status = 200, description = "The run is stored and survives a failure of this dispatcher", body = Triggered, headers(
            ("idempotency-replayed" = String, description = "`true` if an equal request was admitted before"),
            ("warning" = String, description = "One for each item of `warnings`"))),
        (status = 403, description = "Submissions are disabled, the role is too low, or the trigger id or job id belongs to another user", body = Refused),
        (status = 404, description = "The JAR or a package does not exist", body = Refused),
        (status = 409, description = "DIFFERENT, DELETED, JOB_ID_IN_USE or UNIT_NOT_READY", body = Refused),
        (status = 413, description = "The request or the attached JAR is too large", body = Refused),
        (status = 429, description = "Too many runs in progress (`run.queue.max`); retry after `Retry-After`", body = Refused),
        (status = 503, description = "No server node is available, this dispatcher is overloaded, or the store did not respond; retry with the same trigger id", body = Refused),
        (status = 507, description = "The store's quota is nearly used up, or no node has disk space for the JAR", body = Refused)))]
pub async fn submit(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let permit = app.room_for_a_run()?;
    let actor = actor_of(&request);
    let submission = Submission::with_labels(&app.spool, request).await;
    let (submission, labels) = submission.map_err(RestError::in_own_words)?;
    let warnings = warnings_of(&submission.stated);
    let accepted = detached(async move {
        let admitted = admit_run_as(&app, submission, false, &actor, &labels).await;
        drop(permit);
        admitted
    });
    let accepted = accepted.await?;
    let mut response = respond_with(answers::trigger_response(accepted.trigger.as_str()), &warnings);
    if !accepted.admitted.new {
        response.headers_mut().insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(with_created(response, format!("run {}, job {}", accepted.trigger, accepted.admitted.job)))
}
