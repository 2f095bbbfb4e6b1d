//! Reads a job's output from the node that ran the attempt. If that node cannot serve a failed attempt's output, the
//! response is the tail that it stored.

pub(crate) mod stream;
mod tail;

use std::time::Duration;

use axum::response::Response;
use client_runtime::node_api::{LOG_OFFSET, prefer_wait};
use flink_api::RestError;
use http::StatusCode;
use records::history::{output_scope, stored_output};
use records::keys::{JobKey, NodeKey};
use records::record::{Attempt, Job, NodeRef, WaitReason};
use records::{JobId, Scope, View};

use crate::error::{ApiError, bad_request, no_job};
use crate::state::AppState;

/// The header with the offset that `since` has selected. [`LOG_OFFSET`] is higher if that part was dropped.
const LOG_SINCE_OFFSET: &str = "x-log-since-offset";

/// Reads `stream` of an attempt, which is a number or `latest`. A negative `offset` counts from the end.
pub(crate) async fn read(
    app: &AppState,
    id: &JobId,
    attempt: &str,
    stream: &str,
    offset: i64,
    limit: Option<u64>,
) -> Result<Response, ApiError> {
    let (view, attempt, path) = locate(app, id, attempt, stream).await?;
    let from_node =
        async { from_node(app, &address_of(&view, &attempt.owner, "output")?, &path, offset, limit).await };
    let from_node = from_node.await;
    if from_node.as_ref().is_ok_and(|response| response.status().is_success()) {
        return from_node;
    }
    // The job's record says who may read its output.
    let scope = output_scope(id, &attempt).and_key(&records::keys::JobKey::new(id));
    let Some(stored) = stored_output(&app.fresh(scope).await?, id, &attempt)? else {
        return from_node;
    };
    Ok(tail::respond(if stream == "stdout" { &stored.stdout } else { &stored.stderr }, offset, limit))
}

/// Like [`read`], from the first line that may have been written at or after a time. A stored tail has no times, so only
/// the node can serve this.
pub(crate) async fn read_since(
    app: &AppState,
    id: &JobId,
    attempt: &str,
    stream: &str,
    since_ms: u64,
    limit: Option<u64>,
) -> Result<Response, ApiError> {
    let (view, attempt, path) = locate(app, id, attempt, stream).await?;
    let address = address_of(&view, &attempt.owner, "output")?;
    let found =
        app.nodes.pass_get(&address, &format!("{path}?since={since_ms}")).await.map_err(RestError::from)?;
    let Some(offset) = stream::number(&found, LOG_OFFSET) else { return Ok(found) };
    let mut response = from_node(app, &address, &path, offset.try_into().unwrap_or(i64::MAX), limit).await?;
    response.headers_mut().insert(LOG_SINCE_OFFSET, offset.into());
    Ok(response)
}

/// Waits up to `wait` until the stream has output from `offset`, or else from `since_ms`, or its attempt has ended. It
/// reads nothing: the read that follows finds the job's current rights, and reports a node that has failed.
pub(crate) async fn until_readable(
    app: &AppState,
    id: &JobId,
    attempt: &str,
    stream: &str,
    (offset, since_ms): (i64, Option<u64>),
    wait: Duration,
) -> Result<(), ApiError> {
    // A stale view can only make the wait end early or in vain.
    let cached = app.mirror.views().borrow().clone();
    let (view, attempt, path) = match locate_in(cached, id, attempt, stream) {
        Ok(found) => found,
        Err(_) => locate(app, id, attempt, stream).await?,
    };
    let is_current = view.get(&JobKey::new(id))?.is_some_and(|job| {
        !job.state.is_terminal() && job.attempts.last().is_some_and(|last| last.number == attempt.number)
    });
    if is_current && let Ok(address) = address_of(&view, &attempt.owner, "output") {
        let path = match since_ms {
            Some(since_ms) => format!("{path}?since={since_ms}"),
            None => format!("{path}?offset={offset}&limit=0"),
        };
        let _ =
            app.ending.run_until_cancelled(app.nodes.pass_get_with(&address, &path, prefer_wait(wait))).await;
    }
    Ok(())
}

/// Returns a view with the nodes, the attempt, and the path of its stream on its node.
async fn locate(
    app: &AppState,
    id: &JobId,
    attempt: &str,
    stream: &str,
) -> Result<(View, Attempt, String), ApiError> {
    locate_in(app.fresh(Scope::nodes().and_key(&JobKey::new(id))).await?, id, attempt, stream)
}

fn locate_in(
    view: View,
    id: &JobId,
    attempt: &str,
    stream: &str,
) -> Result<(View, Attempt, String), ApiError> {
    if stream != "stdout" && stream != "stderr" {
        let text = format!("unknown output stream \"{stream}\"; use stdout or stderr");
        return Err(RestError::new(StatusCode::NOT_FOUND, text).into());
    }
    let job = view.get(&JobKey::new(id))?.ok_or_else(|| no_job(id))?;
    let attempt = find_attempt(id, &job, attempt)?.clone();
    let path = format!("/jobs/{id}/attempts/{}/{stream}", attempt.number);
    Ok((view, attempt, path))
}

async fn from_node(
    app: &AppState,
    address: &str,
    path: &str,
    offset: i64,
    limit: Option<u64>,
) -> Result<Response, ApiError> {
    let response = match limit {
        Some(limit) => app.nodes.pass_get(address, &format!("{path}?offset={offset}&limit={limit}")).await,
        None => stream::whole(&app.nodes, address, path, offset).await,
    };
    Ok(response.map_err(RestError::from)?)
}

pub(super) fn find_attempt<'a>(id: &JobId, job: &'a Job, wanted: &str) -> Result<&'a Attempt, RestError> {
    let found = match wanted {
        "latest" => job.attempts.last(),
        number => {
            let number: u32 = number.parse().map_err(|_| {
                bad_request(format!("attempt: expected its number or latest, found \"{number}\""))
            })?;
            job.attempts.iter().find(|attempt| attempt.number == number)
        }
    };
    found.ok_or_else(|| {
        let waiting = job
            .waiting
            .as_ref()
            .map(WaitReason::message)
            .map(|reason| format!("; waiting: {reason}"))
            .unwrap_or_default();
        let known: Vec<String> = job.attempts.iter().map(|attempt| attempt.number.to_string()).collect();
        let text = if known.is_empty() {
            format!("job {id} has no attempt yet{waiting}")
        } else {
            format!("job {id} has no attempt {wanted}; it has {}{waiting}", known.join(", "))
        };
        RestError::new(StatusCode::NOT_FOUND, text)
    })
}

/// Returns a node's current address. A restarted node still has the files of its earlier attempts. `what` names them in the error.
pub(super) fn address_of(view: &View, owner: &NodeRef, what: &str) -> Result<String, ApiError> {
    let node = view.get(&NodeKey { node: owner.node.clone() })?;
    let address = node.and_then(|node| node.value.node_address);
    address.ok_or_else(|| {
        let text =
            format!("the {what} is on node {}, which is not alive; start the node to read it", owner.node);
        RestError::new(StatusCode::SERVICE_UNAVAILABLE, text).into()
    })
}
