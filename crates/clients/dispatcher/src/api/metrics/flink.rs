//! Handles `GET /metrics/jobs/:jobid`, which relays the metrics of a JobManager or TaskManager from its current node.
//!
//! It reads only the watch cache, so scrapes cost the store nothing and continue while it is unavailable.

use axum::body::{Bytes, to_bytes};
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse as _, Response};
use client_runtime::node_api::{MAX_FLINK_METRICS_BYTES, NODE_RESPONSE_TIMEOUT};
use flink_api::RestError;
use http::{StatusCode, header};
use records::JobId;
use records::keys::{JobKey, NodeKey};
use records::record::Job;
use rest_types::ErrorResponse;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::exposition;
use crate::error::{ApiError, unavailable};
use crate::flink_proxy::masking::mask_of;
use crate::params::{job_id_in_path, parameters_of};
use crate::state::AppState;

/// Bounds the CPU and the memory that scrapes take from the other requests.
static CONVERSIONS: Semaphore = Semaphore::const_new(2);

const NO_REPORTER: &str =
    "# This process reports no metrics: the reporter is turned off, or was missing at its start.\n";

/// Reads Flink's own metrics of one process of an application.
///
/// The response is in Prometheus's text format, with the metric names of Flink's Prometheus reporter. It has no samples
/// if the process runs without Metastore's reporter.
#[utoipa::path(get, path = "/metrics/jobs/{jobid}", tag = "nodes", operation_id = "metrics_of_flink_process",
    params(("jobid" = String, Path, description = "The id of the application's job for its JobManager, or of a TaskManager's job")),
    responses((status = 200, description = "The process's latest report", content_type = "text/plain", body = String),
        (status = 404, description = "The job is not a process of an application, or has ended", body = ErrorResponse),
        (status = 502, description = "The node cannot be reached, or the report is malformed", body = ErrorResponse),
        (status = 503, description = "The process is not running, or has no current report", body = ErrorResponse)))]
pub(crate) async fn scrape(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let id = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    let view = app.mirror.views().borrow().clone();
    let job = view.readable(&JobKey::new(&id)).ok().flatten();
    let job = job.filter(|job| job.kind.is_flink_process()).ok_or_else(|| {
        let text = format!("job {id} is not a JobManager or TaskManager of a running application");
        RestError::new(StatusCode::NOT_FOUND, text)
    })?;
    let text = match fetch(&app, &id, &job).await? {
        None => NO_REPORTER.to_owned(),
        Some(report) => {
            let application = job.task_manager().map_or_else(|| id.clone(), |own| own.application.clone());
            let mask = mask_of(&app, &application).await?;
            let permit = CONVERSIONS.acquire().await;
            let converted = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                exposition::of_report(&report, &mask)
            });
            let converted = converted.await.map_err(|error| RestError::internal(error.to_string()))?;
            converted.ok_or_else(|| bad_gateway(format!("the metrics report of job {id} is malformed")))?
        }
    };
    let label = |number: u32| format!("tm_id=\"taskmanager-{number}\"");
    let text = match job.task_manager().filter(|own| own.series_number() != own.number) {
        Some(own) => text.replace(&label(own.number), &label(own.series_number())),
        None => text,
    };
    let headers = [
        (header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    Ok((headers, text).into_response())
}

/// Returns the report of the job's last attempt, or `None` if it has no reporter.
async fn fetch(app: &AppState, id: &JobId, job: &Job) -> Result<Option<Bytes>, RestError> {
    let attempt = job.attempts.last().ok_or_else(|| unavailable(format!("job {id} has not started yet")))?;
    let (view, name) = (app.mirror.views().borrow().clone(), &attempt.owner.node);
    let node = view.readable(&NodeKey::new(name)).ok().flatten();
    let address = node.and_then(|node| node.value.node_address);
    let address =
        address.ok_or_else(|| unavailable(format!("node {name}, which ran job {id}, is not alive")))?;
    let path = format!("/jobs/{id}/attempts/{}/metrics", attempt.number);
    // On this route, 503 means that the process has no report.
    let response = app.nodes.pass_get(&address, &path).await;
    let (head, body) =
        response.map_err(|error| bad_gateway(format!("node {error}; try again")))?.into_parts();
    let body = timeout(NODE_RESPONSE_TIMEOUT, to_bytes(body, MAX_FLINK_METRICS_BYTES)).await;
    let body = body.ok().and_then(Result::ok);
    let body =
        body.ok_or_else(|| bad_gateway(format!("node {name} did not complete its response; try again")))?;
    match head.status {
        StatusCode::OK => Ok(Some(body)),
        StatusCode::NO_CONTENT => Ok(None),
        status => {
            let error = serde_json::from_slice::<ErrorResponse>(&body);
            let reason =
                error.map_or_else(|_| format!("HTTP status {status}"), |error| error.errors.concat());
            Err(unavailable(format!("node {name} has no metrics of job {id}: {reason}")))
        }
    }
}

fn bad_gateway(text: String) -> RestError {
    RestError::new(StatusCode::BAD_GATEWAY, text)
}
