//! Handles `POST /run-async`, which responds as soon as the run is stored, and `POST /run-preview`.

use axum::extract::{Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use http::{HeaderName, HeaderValue, StatusCode, Uri};
use rest_types::{ErrorResponse, RunRequest, Triggered};

use crate::admission::script::set_statements;
use crate::admission::template::{StubOf, parse_to_upload};
use crate::admission::warnings::{warnings_of, with_warnings};
use crate::admission::{self, admit_detached, parse};
use crate::api::openapi::inputs::RunForm;
use crate::error::ApiError;
use crate::params::parameters_of;
use crate::services::created::with_admitted;
use crate::state::AppState;
use crate::state::capacity::Caller;

/// The header that marks the response to a retry of a run that was already admitted.
pub(crate) const IDEMPOTENCY_REPLAYED: HeaderName = HeaderName::from_static(Triggered::REPLAYED);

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
            ("warning" = String, description = "One for each of the first eight items of `warnings`"))),
        (status = 403, description = "Submissions are disabled, the role is too low, or the trigger id or job id belongs to another user", body = ErrorResponse),
        (status = 404, description = "The JAR or a package does not exist", body = ErrorResponse),
        (status = 409, description = "DIFFERENT, DELETED, JOB_ID_IN_USE or UNIT_NOT_READY", body = ErrorResponse),
        (status = 413, description = "The request or the attached JAR is too large", body = ErrorResponse),
        (status = 429, description = "Too many runs in progress (`run.queue.max`); retry after `Retry-After`", body = ErrorResponse),
        (status = 503, description = "No node is available, this dispatcher or the store is overloaded (OVERLOADED), or the store did not respond; retry with the same trigger id", body = ErrorResponse),
        (status = 507, description = "The store's quota is nearly used up, or no node has disk space for the JAR", body = ErrorResponse)))]
pub(crate) async fn submit(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let permit = app.submission_permit(Caller::of(&request)).await?;
    let (submission, jar) = parse::run_async(&app.spool, request).await.map_err(RestError::in_own_words)?;
    let mut warnings = warnings_of(&app, &submission.stated, &submission.options, jar.as_ref());
    let script = set_statements(jar.as_ref()).await?;
    warnings.extend(script.warnings(submission.options.is_application()));
    let accepted = admit_detached(&app, submission, jar, permit).await?;
    let body = Triggered { request_id: accepted.trigger.clone(), warnings };
    let mut response = with_warnings(respond::ok(&body), &body.warnings);
    if !accepted.admitted.new {
        response.headers_mut().insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
    }
    let object = format!("run {}, job {}", accepted.trigger, accepted.admitted.job);
    Ok(with_admitted(response, object, accepted.admitted.code))
}

/// Checks a run as `POST /run-async` would, with the same errors, and stores nothing.
///
/// A client calls it before it uploads packages for the run.
#[utoipa::path(post, path = "/run-preview", tag = "runs", operation_id = "run_preview",
    params(("to-upload" = Option<String>, Query, description = "Packages of the run that do not exist yet, as `NAME:VERSION` with commas between them"),
        ("stub-of" = Option<String>, Query, description = "The attached JAR has only a manifest, and stands for the JAR whose bytes have this BLAKE3 digest")),
    request_body(content((RunRequest = "application/json"), (RunForm = "multipart/form-data"))),
    responses((status = 200, description = "The run would be accepted", body = Object)))]
pub(crate) async fn preview(State(app): State<AppState>, mut request: Request) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let _permit = app.submission_permit(Caller::of(&request)).await?;
    let query = parameters_of(&request, &["to-upload", "stub-of"])?;
    let to_upload = query.non_empty("to-upload").map(parse_to_upload).transpose()?;
    let stub_of = query.get("stub-of").map(StubOf::parse).transpose()?;
    // The fields of the run are only in the body.
    *request.uri_mut() = Uri::default();
    let (submission, mut jar) =
        parse::run_async(&app.spool, request).await.map_err(RestError::in_own_words)?;
    if let Some((stub, real)) = jar.as_mut().zip(stub_of) {
        stub.digest = real.bytes;
    }
    admission::preview(&app, submission, jar.as_ref(), &to_upload.unwrap_or_default()).await?;
    Ok(respond::empty(StatusCode::OK))
}
