//! Proxies to a Flink cluster the requests that only Flink can serve.
//!
//! A job that a run created has a record in the store, and its cancellation is written there. Other requests about a
//! job on the cluster go to Flink, and fall back to the record once Flink has forgotten the job. Lists merge both
//! sources without duplicates.

pub(crate) mod applications;
pub(crate) mod disposal;
pub(crate) mod jars;
pub(crate) mod journal;
mod logs;
pub(crate) mod masking;
pub(crate) mod operations;
pub(crate) mod owners;
mod settings;
pub(crate) mod tickets;

use std::collections::HashMap;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use client_runtime::body::declared_length;
use flink_api::answers::Overview;
use flink_api::cluster::{Cluster, ClusterError};
use flink_api::{RestError, respond};
use futures_util::TryStreamExt as _;
use http::header::CONTENT_LENGTH;
use http::{Method, StatusCode};
use kv_client::KvError;
use parking_lot::Mutex;
use records::keys::{FlinkApplicationKey, JobKey};
use records::record::Engine;
use records::{JobId, Scope, mod_revision};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::error::of_store;
use crate::flink_proxy::journal::whole_answer;
use crate::flink_proxy::operations::Operation;
use crate::params::{actor_of, fallback as no_route, raw_path};
use crate::public_url::PublicUrl;
use crate::services::created::with_created;
use crate::state::AppState;
use crate::state::capacity::Caller;

/// How long a list waits for the cluster's entries before it is returned without them.
const LIST_WAIT: Duration = Duration::from_secs(1);
/// How long a request about a job waits for the cluster before it falls back to the job's record.
const JOB_WAIT: Duration = Duration::from_secs(5);
/// How long a request about a job that is not cached waits for the store before it is forwarded to the cluster.
const ENGINE_WAIT: Duration = Duration::from_secs(2);
/// The number of bytes at the start of a submission that are searched for the job id.
const SUBMISSION_HEAD_BYTES: usize = 4096;
/// The prefixes of the file name that holds a submission's job graph. The job id follows the prefix.
const JOB_FILES: [&str; 2] = ["flink-jobgraph-", "flink-executionPlan-"];

/// The ends of the routes of a job in which Flink quotes its settings or its exceptions.
const QUOTING_ROUTES: [&str; 3] = ["/config", "/exceptions", "/execution-result"];

/// The backend that serves a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Backend {
    Dispatcher,
    Flink,
    /// Flink, with the dispatcher as the fallback if Flink's response is an error.
    FlinkFirst,
    /// Flink, for a job submission through `POST /jobs`.
    Submission,
}

/// Forwards a request to the Flink cluster if it belongs there. This middleware wraps Flink's routes.
pub(crate) async fn route(State(app): State<AppState>, mut request: Request, next: Next) -> Response {
    let job = job_in(request.uri().path());
    if let Some(application) = application_of(&app, job.as_ref()).await {
        let (backend, _) = backend_for(&app, request.method(), request.uri().path()).await;
        if backend == Backend::Dispatcher {
            return next.run(request).await;
        }
        applications::filter(request.headers_mut());
        return applications::sandboxed(serve_masked(&app, &application, job, backend, request, next).await);
    }
    let Some(flink) = &app.flink else { return next.run(request).await };
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let (backend, failure) = backend_for(&app, &method, uri.path()).await;
    // While the store is down, Flink still serves the routes that have no text of a job's settings.
    let job = job.filter(|_| failure.is_none() || QUOTING_ROUTES.iter().any(|end| uri.path().ends_with(end)));
    let response = serve_masked(&app, flink, job, backend, request, next).await;
    match failure {
        // Flink serves its jobs during an outage of the store, but a job that it does not know may still exist.
        Some(error) if response.status() == StatusCode::NOT_FOUND => of_store(&error).into_response(),
        _ => response,
    }
}

fn job_in(path: &str) -> Option<JobId> {
    path.strip_prefix("/jobs/")?.split('/').next()?.to_ascii_lowercase().parse().ok()
}

/// Returns a client of the job's JobManager, if it is a running application.
async fn application_of(app: &AppState, job: Option<&JobId>) -> Option<Arc<Cluster>> {
    let job =
        job.filter(|job| mod_revision(&app.mirror.views().borrow(), &FlinkApplicationKey::new(job)) > 0)?;
    Some(timeout(ENGINE_WAIT, app.application(job)).await.ok()?.ok()??.1)
}

async fn serve_masked(
    app: &AppState,
    flink: &Arc<Cluster>,
    job: Option<JobId>,
    backend: Backend,
    request: Request,
    next: Next,
) -> Response {
    let Some(job) = job.filter(|_| backend != Backend::Dispatcher) else {
        return serve(app, flink, backend, request, next).await;
    };
    match masking::mask_of(app, &job).await {
        Ok(mask) => {
            let serve = |request| serve(app, flink, backend, request, next);
            settings::guarded(app, &job, request, |request| masking::masked(mask, request, serve)).await
        }
        Err(error) if backend == Backend::FlinkFirst => {
            let local = next.run(request).await;
            if local.status().is_success() { local } else { error.into_response() }
        }
        Err(error) => error.into_response(),
    }
}

async fn serve(
    app: &AppState,
    flink: &Arc<Cluster>,
    backend: Backend,
    request: Request,
    next: Next,
) -> Response {
    if matches!(backend, Backend::Flink | Backend::FlinkFirst)
        && let Some(operation) = Operation::of(request.method(), request.uri().path())
    {
        let raw = raw_path(&request).0;
        return operation
            .execute(app, flink, request)
            .await
            .unwrap_or_else(|error| unavailable(&raw, &error));
    }
    let max_bytes = app.options.upload_max_bytes.0;
    if matches!(backend, Backend::Flink | Backend::Submission)
        && declared_length(request.headers()).is_some_and(|bytes| bytes > max_bytes)
    {
        let text = format!("the request body exceeds {max_bytes} bytes (web.upload.max-bytes)");
        return RestError::new(StatusCode::PAYLOAD_TOO_LARGE, text).into_response();
    }
    match backend {
        Backend::Dispatcher => next.run(request).await,
        Backend::Flink => pass_on(flink, request).await,
        Backend::Submission => submit_if_allowed(app, flink, request, max_bytes)
            .await
            .unwrap_or_else(IntoResponse::into_response),
        Backend::FlinkFirst => {
            let mut same = Request::new(axum::body::Body::empty());
            *same.uri_mut() = request.uri().clone();
            let late = |_| Err(ClusterError::Silent(format!("no response within {JOB_WAIT:?}")));
            let remote = timeout(JOB_WAIT, flink.pass_on(same)).await.unwrap_or_else(late);
            let remote = remote.unwrap_or_else(|error| unavailable(&raw_path(&request).0, &error));
            if remote.status().is_success() {
                return remote;
            }
            let local = next.run(request).await;
            if local.status().is_success() { local } else { remote }
        }
    }
}

async fn submit_if_allowed(
    app: &AppState,
    flink: &Arc<Cluster>,
    request: Request,
    max_bytes: u64,
) -> Result<Response, RestError> {
    app.check_submit_enabled()?;
    let permit = app.upload_permit(Caller::of(&request)).await?;
    if actor_of(&request).name().is_none() {
        return Ok(submit(app, flink, request, max_bytes).await);
    }
    // Flink may accept the job after the client has disconnected, and its owner must still be recorded.
    let (app, flink) = (app.clone(), flink.clone());
    let submitted = tokio::spawn(async move {
        let _permit = permit;
        submit(&app, &flink, request, max_bytes).await
    });
    submitted.await.map_err(|error| RestError::internal(error.to_string()))
}

/// Handles a path without a route. If the default engine is `flink`, a GET is forwarded as a file of Flink's web UI.
pub(crate) async fn fallback(State(app): State<AppState>, request: Request) -> Response {
    match &app.flink {
        Some(flink) if is_default(&app) && request.method() == Method::GET => pass_on(flink, request).await,
        _ => no_route(request).await,
    }
}

/// True if jobs run on Flink by default, in which case its web UI is served at `/`.
pub(crate) fn is_default(app: &AppState) -> bool {
    app.options.restart.engine == Engine::Flink.as_str()
}

/// Chooses the backend. Also returns the store's error if the choice was made without the job's record.
async fn backend_for(app: &AppState, method: &Method, path: &str) -> (Backend, Option<KvError>) {
    let mut steps = path.trim_start_matches('/').splitn(4, '/');
    let steps = (steps.next().unwrap_or_default(), steps.next(), steps.next());
    let is_get = method == Method::GET;
    let backend = match steps {
        ("jobs", None, None) if method == Method::POST => Backend::Submission,
        ("jobs", None | Some("overview"), None) | ("jobs", Some(_), Some("attempts")) => Backend::Dispatcher,
        ("jobs", Some("metrics"), None) | ("savepoint-disposal" | "datasets" | "applications", ..) => {
            Backend::Flink
        }
        ("jobs", Some(job), below) => {
            let Ok(job) = job.to_ascii_lowercase().parse::<JobId>() else {
                return (Backend::Dispatcher, None);
            };
            let (engine, failure) = match engine_of(app, &job).await {
                Ok(engine) => (engine, None),
                Err(error) => (None, Some(error)),
            };
            let is_cancel = matches!(below, None | Some("yarn-cancel" | "yarn-stop"))
                && (method == Method::PATCH || below.is_some());
            let backend = match engine {
                Some(Engine::Process) => Backend::Dispatcher,
                Some(Engine::Flink) if is_cancel => Backend::Dispatcher,
                None | Some(Engine::Flink) if is_get => Backend::FlinkFirst,
                None | Some(Engine::Flink) => Backend::Flink,
            };
            return (backend, failure);
        }
        ("config" | "taskmanagers" | "jobmanager", ..) if is_default(app) => Backend::Flink,
        _ => Backend::Dispatcher,
    };
    (backend, None)
}

/// Returns the engine of a job, or `None` if the job has no readable record.
async fn engine_of(app: &AppState, job: &JobId) -> Result<Option<Engine>, KvError> {
    let key = JobKey::new(job);
    // A job's engine never changes, so a slightly stale view is safe. The view does not have ended jobs.
    let mut view = app.mirror.views().borrow().clone();
    if !view.knows(&key) {
        let late = |_| Err(KvError::NotSent(format!("no response within {ENGINE_WAIT:?}")));
        view = timeout(ENGINE_WAIT, app.fresh(Scope::default().and_key(&key))).await.unwrap_or_else(late)?;
    }
    Ok(view.get(&key).ok().flatten().map(|job| job.spec.engine))
}

async fn pass_on(flink: &Cluster, request: Request) -> Response {
    let raw = raw_path(&request).0;
    flink.pass_on(request).await.unwrap_or_else(|error| unavailable(&raw, &error))
}

fn unavailable(path: &str, error: &ClusterError) -> Response {
    let text = format!("failed to forward {path} to the Flink cluster: {error}");
    crate::error::unavailable(text).into_response()
}

/// Converts the failure of a call to the cluster to the response for the client.
pub(crate) fn rejection_response(path: &str, error: &ClusterError) -> Response {
    match error {
        ClusterError::Rejected { status, text } => RestError::new(*status, text).into_response(),
        ClusterError::Silent(_) | ClusterError::Unreadable(..) => unavailable(path, error),
    }
}

/// Handles `POST /jobs`, with which a client that has run main() itself submits the job graph.
///
/// Flink rejects the retry of a submission whose response was lost as a duplicate. The graph's file name contains the
/// job id, so this function can return the original response instead.
async fn submit(app: &AppState, flink: &Cluster, request: Request, max_bytes: u64) -> Response {
    let raw = raw_path(&request).0;
    let public = PublicUrl::of(&request);
    let actor = actor_of(&request);
    let head = Arc::new(Mutex::new(Vec::new()));
    let seen = head.clone();
    let request = request.map(|body| {
        let mut left = max_bytes;
        let inspected = body.into_data_stream().map_err(io::Error::other).and_then(move |bytes: Bytes| {
            let mut seen = seen.lock();
            let capacity = SUBMISSION_HEAD_BYTES.saturating_sub(seen.len());
            seen.extend_from_slice(&bytes[..bytes.len().min(capacity)]);
            let rest = left.checked_sub(bytes.len() as u64);
            left = rest.unwrap_or(0);
            // The cluster never receives the end of the body, so it creates no job.
            ready(rest.map(|_| bytes).ok_or_else(|| io::Error::other("larger than web.upload.max-bytes")))
        });
        axum::body::Body::from_stream(inspected)
    });
    let reply = match flink.pass_on(request).await {
        Ok(reply) => reply,
        Err(error) => return unavailable(&raw, &error),
    };
    if ![StatusCode::ACCEPTED, StatusCode::INTERNAL_SERVER_ERROR].contains(&reply.status()) {
        return reply;
    }
    let (mut parts, body) = reply.into_parts();
    let body = match whole_answer(body).await {
        Ok(body) => body,
        Err(error) => return unavailable(&raw, &error),
    };
    if let Ok(mut accepted) = serde_json::from_slice::<Value>(&body)
        && let Some(Value::String(route)) = accepted.get_mut("jobUrl")
    {
        let job: Option<JobId> = route.rsplit('/').next().and_then(|id| id.parse().ok());
        *route = public.path(route);
        parts.headers.remove(CONTENT_LENGTH);
        let response = Response::from_parts(parts, accepted.to_string().into());
        let Some(job) = job else { return response };
        // The id is Flink's. The one in the file name is only the client's claim.
        owners::record(app, &actor, &job).await;
        return with_created(response, format!("job {job}"));
    }
    let is_repeated = ["DuplicateJobSubmission", "DuplicateApplicationSubmission"]
        .iter()
        .any(|sign| body.windows(sign.len()).any(|text| text == sign.as_bytes()));
    let job = job_of(&head.lock()).filter(|_| is_repeated).and_then(|id| id.parse::<JobId>().ok());
    match job {
        Some(job) => {
            if let Err(error) = owners::check_resubmission(app, &actor, &job).await {
                return error.into_response();
            }
            respond::json(StatusCode::ACCEPTED, &json!({ "jobUrl": public.path(&format!("/jobs/{job}")) }))
        }
        None => Response::from_parts(parts, body.into()),
    }
}

/// Extracts the job id from the first bytes of a submission.
fn job_of(head: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(head);
    let (_, rest) = JOB_FILES.iter().find_map(|name| text.split_once(name))?;
    flink_api::job_id::parse(rest.get(..32)?)
}

/// The cluster's rows of a job list, which are merged into the local list one by one.
pub(crate) struct FlinkJobs {
    /// The field that holds the job id.
    id: String,
    order: Vec<String>,
    rows: HashMap<String, Value>,
}

impl FlinkJobs {
    /// Reads the list at `path`. It is empty if there is no cluster, or if the cluster does not respond.
    pub(crate) async fn fetch(app: &AppState, path: &str, id: &str) -> Self {
        let remote = try_get(app, path).await.unwrap_or_default();
        let rows = remote["jobs"].as_array().cloned().unwrap_or_default();
        let order: Vec<String> =
            rows.iter().map(|row| row[id].as_str().unwrap_or_default().to_owned()).collect();
        Self { id: id.to_owned(), rows: order.iter().cloned().zip(rows).collect(), order }
    }

    /// Returns the cluster's row of the same job if there is one, and otherwise `local`.
    pub(crate) fn replace(&mut self, local: Value) -> Value {
        self.rows.remove(local[&self.id].as_str().unwrap_or_default()).unwrap_or(local)
    }

    /// Returns the rows that have replaced none, in the cluster's order.
    pub(crate) fn into_rest(mut self) -> Vec<Value> {
        self.order.iter().filter_map(|id| self.rows.remove(id)).collect()
    }
}

/// Adds the cluster's job counts. If the default engine is `flink`, the version and the slots are the cluster's too.
pub(crate) async fn merge_overview(app: &AppState, mut local: Overview) -> Overview {
    let Some(remote) = try_get(app, "/overview").await else { return local };
    let number = |name: &str| remote[name].as_u64().unwrap_or(0);
    let count = |name: &str| usize::try_from(number(name)).unwrap_or(usize::MAX);
    local.jobs_running += count("jobs-running");
    local.jobs_finished += count("jobs-finished");
    local.jobs_cancelled += count("jobs-cancelled");
    local.jobs_failed += count("jobs-failed");
    if is_default(app) {
        let text = |name: &str| remote[name].as_str().unwrap_or_default().to_owned();
        local.taskmanagers = count("taskmanagers");
        (local.slots_total, local.slots_available) = (number("slots-total"), number("slots-available"));
        (local.flink_version, local.flink_commit) = (text("flink-version"), text("flink-commit"));
    }
    local
}

/// Sends a GET to the cluster. Returns `None` if there is no cluster, or if it fails or responds too late.
async fn try_get(app: &AppState, path: &str) -> Option<Value> {
    match timeout(LIST_WAIT, app.flink.as_ref()?.get(path)).await {
        Ok(Ok(reply)) => Some(reply),
        Ok(Err(error)) => {
            tracing::debug!(path, %error, "failed to query the Flink cluster; responding without its data");
            None
        }
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_submission_names_its_job() {
        let id = "0123456789abcdef0123456789ABCDEF";
        for file in ["flink-jobgraph-", "flink-executionPlan-"] {
            let head = format!("--x\r\n\r\n{{\"jobGraphFileName\":\"{file}{id}4711.bin\"}}");
            assert_eq!(job_of(head.as_bytes()), Some(id.to_lowercase()));
        }
        assert_eq!(job_of(b"flink-jobgraph-short.bin"), None);
    }
}
