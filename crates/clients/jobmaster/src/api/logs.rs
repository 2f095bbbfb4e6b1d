//! Serves an attempt's captured stdout and stderr.
//!
//! Offsets refer to the stream as it was written, so a reader can follow it, and a negative one counts from the end. The
//! response starts at [`LOG_OFFSET`], which is later than requested if that part was dropped.
//!
//! With `since`, a time in Unix milliseconds, the response is empty, and [`LOG_OFFSET`] is the offset to read from.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use client_runtime::blocking::blocking;
use client_runtime::node_api::error::{ApiError, bad_request, disk_failed, not_found};
use client_runtime::node_api::{LOG_OFFSET, LOG_SIZE};
use job_guard::logs;
use records::JobId;
use serde::Deserialize;

use crate::config::limits::{ATTEMPTS_KEPT, LOG_RESPONSE_BYTES};
use crate::job::files::freed;
use crate::state::NodeState;
use crate::supervisor::work_dir::attempts_of;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OutputQuery {
    offset: Option<i64>,
    limit: Option<usize>,
    since: Option<u64>,
}

/// Converts a date to this host's clock, by which job guards index their output. A clock that is ahead may have been right
/// when the lines were written, and a response may start too early but not too late.
fn in_index(since_ms: u64, host_offset_ms: i64) -> u64 {
    // A right clock is measured to be a few milliseconds off, which would select the whole second before.
    let is_behind = host_offset_ms <= -1000;
    if is_behind { since_ms.saturating_add_signed(host_offset_ms) } else { since_ms }
}

/// Explains why an attempt's directory is gone. `what` is the part of it that was requested. Reads the disk.
pub(super) fn why_missing(node: &NodeState, job: &JobId, attempt: u32, what: &str) -> String {
    let (name, kept) = (&node.options.name, attempts_of(&node.jobs_dir.join(job.as_str())));
    let deleted = format!("the {what} of attempt {attempt} of job {job} was deleted");
    if kept.is_empty() && freed::contains(&node.jobs_dir, job) {
        let remedy = if what == "output" { "ship logs to keep them" } else { "copy files earlier" };
        format!("{deleted} to free disk space on node {name}: {remedy}, or enlarge that disk")
    } else if kept.iter().filter(|(number, _)| *number > attempt).count() >= ATTEMPTS_KEPT {
        format!("{deleted}: node {name} keeps the last {ATTEMPTS_KEPT} attempts of a job")
    } else {
        format!(
            "attempt {attempt} of job {job} is not on this node: it ran elsewhere, or its {what} was deleted"
        )
    }
}

pub(super) async fn output(
    State(node): State<Arc<NodeState>>,
    Path((job, attempt, stream)): Path<(String, u32, String)>,
    query: Result<Query<OutputQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|e| {
        bad_request(format!(
            "{}; offset and limit are numbers of bytes, and since is Unix milliseconds",
            e.body_text()
        ))
    })?;
    let job: JobId = job.parse().map_err(ApiError::from)?;
    if stream != "stdout" && stream != "stderr" {
        return Err(not_found(format!("unknown output stream {stream}: expected stdout or stderr")));
    }
    let dir = node.jobs_dir.join(job.as_str()).join(attempt.to_string());
    let failed = move |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::NotFound => not_found(why_missing(&node, &job, attempt, "output")),
        _ => disk_failed(error),
    };
    if let Some(since_ms) = query.since {
        let since_ms = in_index(since_ms, cluster_clock::offset_ms().unwrap_or(0));
        let offset = blocking(move || logs::offset_since(&dir, &stream, since_ms).map_err(failed)).await?;
        let offset = offset.ok_or_else(|| {
            let text = format!(
                "the output of attempt {attempt} has no time index: an earlier release started the attempt, or the \
                 disk was full; read it without since"
            );
            ApiError::new(StatusCode::NOT_IMPLEMENTED, "NO_TIME_INDEX", text)
        })?;
        return Ok([(LOG_OFFSET, offset.to_string())].into_response());
    }
    let limit = query.limit.unwrap_or(LOG_RESPONSE_BYTES).min(LOG_RESPONSE_BYTES);
    let offset = query.offset.unwrap_or(0);
    let chunk = blocking(move || logs::read(&dir, &stream, offset, limit).map_err(failed)).await?;
    let headers = [
        (header::CONTENT_TYPE.as_str(), "text/plain; charset=utf-8".to_owned()),
        (LOG_SIZE, chunk.end.to_string()),
        (LOG_OFFSET, chunk.offset.to_string()),
    ];
    Ok((headers, chunk.bytes).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_hides_no_recent_output() {
        assert_eq!([-1600, -3, 1600].map(|offset_ms| in_index(2000, offset_ms)), [400, 2000, 2000]);
    }
}
