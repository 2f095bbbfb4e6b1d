//! Serves the REST API and the web UI of Flink applications.
//!
//! A job's code runs in its JobManager, and so controls the responses. They get an opaque origin through a CSP sandbox,
//! and no credential of the caller is passed on. A sandboxed page has no cookie either, so the UI's URL has a ticket.

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use flink_api::RestError;
use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, StatusCode};
use records::JobId;
use rest_types::ErrorResponse;

use super::logs::LogRoute;
use super::masking::{mask_of, masked};
use super::{pass_on, settings, tickets};
use crate::error::{ApiError, bad_request};
use crate::flink_reads::{is_safe_path, is_web_file};
use crate::params::{job_id_in_path, parameters_of};
use crate::state::AppState;

/// The first segment of the UI's paths.
pub(crate) const UI_ROOT: &str = "/flink-ui/";

/// The headers that are passed on, in both directions.
const PASSED: [HeaderName; 8] = [
    header::ACCEPT,
    header::CACHE_CONTROL,
    header::CONTENT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_TYPE,
    header::IF_MODIFIED_SINCE,
    header::LAST_MODIFIED,
    header::RETRY_AFTER,
];
const ADDED: [(HeaderName, &str); 3] = [
    (header::CONTENT_SECURITY_POLICY, "sandbox allow-scripts allow-downloads"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
];

/// Returns the routes that pass a path on to an application. Flink documents those paths.
pub(crate) fn routes() -> Router<AppState> {
    Router::new()
        .route("/flink-clusters/{jobid}/{*path}", get(read))
        .route("/flink-ui/{jobid}/{ticket}/{*path}", get(read_with_ticket).options(preflight))
}

/// Removes the headers that an application must not see or set.
pub(super) fn filter(headers: &mut HeaderMap) {
    let passed = headers.iter().filter(|(name, _)| PASSED.contains(name));
    *headers = passed.map(|(name, value)| (name.clone(), value.clone())).collect();
}

/// Makes an application's response safe to serve from the console's origin.
pub(super) fn sandboxed(mut response: Response) -> Response {
    filter(response.headers_mut());
    response.headers_mut().extend(ADDED.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

fn not_running(id: &JobId) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, format!("job {id} is not a running Flink application"))
}

/// Opens the web UI of a Flink application.
///
/// It redirects to a URL that gives read access to this application for one hour, without another credential. The
/// URL stops working earlier if the caller's token or certificate expires or is revoked, or if the caller may no longer
/// read the job.
#[utoipa::path(get, path = "/flink-clusters/{jobid}", tag = "runs", operation_id = "flink_application_ui",
    params(("jobid" = String, Path, description = "The id of the application's job")),
    responses((status = 303, description = "The UI is at `Location`"),
        (status = 404, description = "The job is not a running application", body = ErrorResponse)))]
pub(crate) async fn open(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let id = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    let (record, _) = app.application(&id).await?.ok_or_else(|| not_running(&id))?;
    let ticket = tickets::issue(&record, &request.extensions().get().cloned().unwrap_or_default());
    Ok(Redirect::to(&format!("{UI_ROOT}{id}/{ticket}/index.html")).into_response())
}

/// Handles `GET /flink-clusters/{jobid}/{*path}`.
async fn read(
    State(app): State<AppState>,
    Path((id, _)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    forward(&app, &id, None, request).await
}

/// Handles `GET /flink-ui/{jobid}/{ticket}/{*path}`, which needs no other credential.
async fn read_with_ticket(
    State(app): State<AppState>,
    Path((id, ticket, _)): Path<(String, String, String)>,
    request: Request,
) -> Response {
    with_cors(forward(&app, &id, Some(&ticket), request).await.into_response())
}

/// Handles `OPTIONS` on that route. The UI requests logs with a `Cache-Control` header.
async fn preflight() -> Response {
    with_cors(
        (StatusCode::NO_CONTENT, [(header::ACCESS_CONTROL_ALLOW_HEADERS, "cache-control")]).into_response(),
    )
}

/// Returns an error that the sandboxed page can read.
pub(crate) fn rejected_ticket(error: RestError) -> Response {
    with_cors(error.into_response())
}

/// The sandboxed page is another origin.
fn with_cors(mut response: Response) -> Response {
    let cors =
        [(header::ACCESS_CONTROL_ALLOW_ORIGIN, "null"), (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true")];
    response.headers_mut().extend(cors.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

async fn forward(
    app: &AppState,
    id: &str,
    ticket: Option<&str>,
    request: Request,
) -> Result<Response, ApiError> {
    let (id, (mut head, _)) = (job_id_in_path(id).map_err(RestError::in_own_words)?, request.into_parts());
    let target = head.uri.path_and_query().map_or("", |it| it.as_str());
    let target =
        format!("/{}", target.splitn(4 + usize::from(ticket.is_some()), '/').last().unwrap_or_default());
    head.uri = target.parse().map_err(|_| bad_request("the path is invalid"))?;
    check_path(head.uri.path())?;
    let (record, client) = app.application(&id).await?.ok_or_else(|| not_running(&id))?;
    ticket.map_or(Ok(()), |ticket| tickets::verify(&record, ticket))?;
    filter(&mut head.headers);
    let request = Request::from_parts(head, Body::empty());
    let (route, client) = (LogRoute::of(&id, request.uri().path()), &client);
    let serve = |request| async move {
        match route {
            Some(route) => route.serve(app, pass_on(client, request)).await,
            None => pass_on(client, request).await,
        }
    };
    // A mask would break the UI's code if a value is one of its words.
    if is_web_file(request.uri().path()) {
        return Ok(sandboxed(pass_on(client, request).await));
    }
    let mask = mask_of(app, &id).await?;
    Ok(sandboxed(settings::guarded(app, &id, request, |request| masked(mask, request, serve)).await))
}

fn check_path(path: &str) -> Result<(), RestError> {
    if is_safe_path(path) {
        return Ok(());
    }
    let text =
        "this route or file of an application is not served here: use /jobs/JOBID, which checks your role";
    Err(RestError::new(StatusCode::FORBIDDEN, text))
}
