//! Serves an attempt's captured stdout and stderr.
//!
//! Offsets refer to the stream as it was written, so a reader can follow it, and a negative one counts from the end. The
//! response starts at [`LOG_OFFSET`], which is later than requested if that part was dropped.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use cluster_member::node_api::{LOG_OFFSET, LOG_SIZE};
use records::JobId;
use serde::Deserialize;

use crate::api::error::{ApiError, bad_request, disk_failed, not_found};
use crate::blocking::blocking;
use crate::config::limits::LOG_RESPONSE_BYTES;
use crate::guard::logs;
use crate::state::Host;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OutputQuery {
    offset: Option<i64>,
    limit: Option<usize>,
}

pub(super) async fn output(
    State(host): State<Arc<Host>>,
    Path((job, attempt, stream)): Path<(String, u32, String)>,
    query: Result<Query<OutputQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query
        .map_err(|e| bad_request(format!("{}; offset and limit are numbers of bytes", e.body_text())))?;
    let job: JobId = job.parse().map_err(ApiError::from)?;
    if stream != "stdout" && stream != "stderr" {
        return Err(not_found(format!("unknown output stream {stream}: expected stdout or stderr")));
    }
    let dir = host.jobs_dir.join(job.as_str()).join(attempt.to_string());
    let limit = query.limit.unwrap_or(LOG_RESPONSE_BYTES).min(LOG_RESPONSE_BYTES);
    let offset = query.offset.unwrap_or(0);
    let chunk = blocking(move || logs::read(&dir, &stream, offset, limit)).await;
    let chunk = match chunk {
        Ok(chunk) => chunk,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            return Err(not_found(format!(
                "attempt {attempt} of job {job} is not on this node: it ran elsewhere, or its output was deleted"
            )));
        }
        Err(e) => return Err(disk_failed(e)),
    };
    let headers = [
        (header::CONTENT_TYPE.as_str(), "text/plain; charset=utf-8".to_owned()),
        (LOG_SIZE, chunk.end.to_string()),
        (LOG_OFFSET, chunk.offset.to_string()),
    ];
    Ok((headers, chunk.bytes).into_response())
}
