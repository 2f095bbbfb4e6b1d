//! Handles `/jobs/:jobid/attempts/:n/{stdout,stderr}`.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_rest::RestError;
use rest_model::ErrorResponse;

use crate::error::ApiError;
use crate::params::{job_id_in_path, number_of, parameters_of};
use crate::services;
use crate::state::AppState;

/// Reads the stdout or stderr of a job's attempt.
///
/// Output beyond `job.output.max-bytes` is dropped from the middle of the stream, and so is output that a full disk
/// rejects. Without `limit`, the response has everything that is retained, and a line that marks each gap. If the node of
/// a failed attempt is gone, the response has only the last 4 KiB.
#[utoipa::path(get, path = "/jobs/{jobid}/attempts/{attempt}/{stream}", tag = "runs", operation_id = "job_output",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits"),
        ("attempt" = String, Path, description = "The attempt number, or `latest`"),
        ("stream" = String, Path, description = "`stdout` or `stderr`"),
        ("offset" = Option<i64>, Query, description = "The offset of the first byte. A negative offset counts from the end"),
        ("limit" = Option<u64>, Query, description = "The maximum number of bytes, capped at 4 MiB. Continue at `x-log-offset` plus the number of bytes received")),
    responses((status = 200, description = "The output, as the job wrote it", content_type = "text/plain", body = String, headers(
            ("x-log-offset" = u64, description = "The offset at which the response starts. It is higher than requested if that part was dropped"),
            ("x-log-size" = u64, description = "The current length of the stream in bytes"),
            ("x-log-tail-only" = String, description = "`true` if the node could not serve the output, and the response is from its stored last 4 KiB"))),
        (status = 404, description = "The job or the attempt does not exist", body = ErrorResponse),
        (status = 503, description = "The node that has the output is down, and no tail is stored", body = ErrorResponse)))]
pub async fn output(
    State(app): State<AppState>,
    Path((id, attempt, stream)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let id = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    let query = parameters_of(&request, &["offset", "limit"])?;
    let offset = number_of::<i64>(&query, "offset", "a number of bytes; a negative one counts from the end")?
        .unwrap_or(0);
    let limit = number_of::<u64>(&query, "limit", "a number of bytes")?;
    services::output::read(&app, &id, &attempt, &stream, offset, limit).await
}
