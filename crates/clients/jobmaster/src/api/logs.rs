//! Serves an attempt's captured stdout and stderr.
//!
//! Offsets refer to the stream as it was written, so a reader can follow it, and a negative one counts from the end. The
//! response starts at [`LOG_OFFSET`], which is later than requested if that part was dropped.
//!
//! With `since`, a time in Unix milliseconds, the response is empty, and [`LOG_OFFSET`] is the offset to read from.
//!
//! With `Prefer: wait=SECONDS`, the response waits until there is output from that offset or time, or the attempt has ended.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use client_runtime::blocking::blocking;
use client_runtime::node_api::error::{ApiError, bad_request, disk_failed, not_found};
use client_runtime::node_api::{LOG_OFFSET, LOG_SIZE, preferred_wait};
use job_guard::logs;
use job_guard::spec::AttemptDir;
use records::JobId;
use serde::Deserialize;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::config::limits::{ATTEMPTS_KEPT, LOG_RESPONSE_BYTES};
use crate::job::files::freed;
use crate::state::NodeState;
use crate::supervisor::work_dir::attempts_of;

/// A waiting request checks its stream once in this time on average, however busy the attempt's other stream is.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The checks that it may make beyond that rate. They cover the files that an attempt creates when it starts.
const CHECK_BURST: u32 = 32;
/// The interval between its checks if the host denies an inotify watch.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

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

/// Returns true if a read from `offset`, or else from `since_ms`, has no reason to wait.
fn is_readable(dir: &AttemptDir, stream: &str, offset: i64, since_ms: Option<u64>) -> bool {
    let has_output = || -> io::Result<bool> {
        let start = match since_ms {
            Some(since_ms) => logs::offset_since(dir.path(), stream, since_ms)?.unwrap_or(0),
            None => offset.try_into().unwrap_or(0),
        };
        Ok(logs::read(dir.path(), stream, 0, 0)?.end > start)
    };
    // The store has an attempt before the disk does. The read reports any other error.
    has_output().unwrap_or_else(|error| error.kind() != io::ErrorKind::NotFound) || dir.has_ended()
}

/// Waits until [`is_readable`].
async fn until_readable(node: &NodeState, dir: AttemptDir, stream: &str, offset: i64, since_ms: Option<u64>) {
    let started = Instant::now();
    for checks in 0..u32::MAX {
        let due = started + CHECK_INTERVAL * checks.saturating_sub(CHECK_BURST);
        // Even a timer that is due waits for the runtime's next tick.
        if Instant::now() < due {
            sleep_until(due).await;
        }
        let (changes, dir, stream) = (node.dir_changes.clone(), dir.clone(), stream.to_owned());
        let waiting = blocking(move || {
            let must_wait = || !is_readable(&dir, &stream, offset, since_ms);
            // The second check finds what was written before the watch began.
            must_wait().then(|| changes.watch(dir.path())).filter(|_| must_wait())
        });
        let Some(watch) = waiting.await else { return };
        match watch {
            Some(change) => change.happened().await,
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

pub(super) async fn output(
    State(node): State<Arc<NodeState>>,
    Path((job, attempt, stream)): Path<(String, u32, String)>,
    query: Result<Query<OutputQuery>, QueryRejection>,
    headers: HeaderMap,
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
    let offset = query.offset.unwrap_or(0);
    let since_ms = query.since.map(|since_ms| in_index(since_ms, cluster_clock::offset_ms().unwrap_or(0)));
    let wait = preferred_wait(&headers);
    if !wait.is_zero() {
        let waiting = timeout(wait, until_readable(&node, AttemptDir::at(&dir), &stream, offset, since_ms));
        let _ = node.shutdown.token().run_until_cancelled(waiting).await;
    }
    let failed = move |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => not_found(why_missing(&node, &job, attempt, "output")),
        _ => disk_failed(error),
    };
    if let Some(since_ms) = since_ms {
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
    fn a_read_waits_until_there_is_new_output_or_the_attempt_has_ended() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = AttemptDir::at(scratch.path().join("1"));
        let starts = [(0, None), (-9, None), (0, Some(0)), (4, None), (0, Some(u64::MAX))];
        let readable = || starts.map(|(offset, since_ms)| is_readable(&dir, "stdout", offset, since_ms));
        assert_eq!(readable(), [false; 5], "before the directory exists");
        dir.create().unwrap();
        logs::LogWriter::open(dir.path(), "stderr", 4000).write(b"other stream\n");
        assert_eq!(readable(), [false; 5]);
        logs::LogWriter::open(dir.path(), "stdout", 4000).write(b"one\n");
        assert_eq!(readable(), [true, true, true, false, false]);
        std::fs::write(dir.path().join("exit.json"), "").unwrap();
        assert_eq!(readable(), [true; 5]);
    }

    #[test]
    fn a_wrong_clock_hides_no_recent_output() {
        assert_eq!([-1600, -3, 1600].map(|offset_ms| in_index(2000, offset_ms)), [400, 2000, 2000]);
    }
}
