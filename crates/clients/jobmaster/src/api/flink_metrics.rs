//! Serves the metrics report of an attempt that runs a JobManager or a TaskManager.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use client_runtime::blocking::blocking;
use client_runtime::node_api::error::ApiError;
use job_guard::spec::AttemptDir;
use records::JobId;

use crate::engine::flink::application::metrics;
use crate::state::NodeState;

/// Responds with 204 if the process has no reporter.
pub(super) async fn report(
    State(node): State<Arc<NodeState>>,
    Path((job, attempt)): Path<(String, u32)>,
) -> Result<Response, ApiError> {
    let job: JobId = job.parse().map_err(ApiError::from)?;
    let dir = AttemptDir::at(node.jobs_dir.join(job.as_str()).join(attempt.to_string()));
    match blocking(move || metrics::read(&dir)).await {
        Ok(Some(report)) => Ok(report.into_response()),
        Ok(None) => Ok(StatusCode::NO_CONTENT.into_response()),
        Err(reason) => Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "NO_METRICS", reason)),
    }
}
