//! Proxies savepoint disposals so that their trigger ids survive a JobManager failover.
//!
//! Flink generates the trigger id and keeps it only in the JobManager's memory. The dispatcher journals the request
//! under that id. If the cluster loses it, the dispatcher resubmits it and records the new id in the journal entry.

use axum::extract::Request;
use axum::response::Response;
use flink_api::cluster::{Cluster, ClusterError};
use flink_api::{respond, responses};
use http::StatusCode;
use kv_client::Kv;
use records::keys::FlinkDisposalKey;
use records::record::FlinkOperation;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::flink_proxy::journal::{buffer, in_progress, kept, note, noted, put, repeat, whole_answer};

/// Flink's route for disposing of a savepoint.
const PATH: &str = "/savepoint-disposal";
/// The exception with which Flink reports a missing savepoint.
const FILE_NOT_FOUND: &str = "FileNotFoundException";

/// Forwards a disposal request, and journals it under the trigger id that Flink returns.
pub(crate) async fn begin(kv: &dyn Kv, flink: &Cluster, request: Request) -> Result<Response, ClusterError> {
    let (head, body) = match buffer(request).await {
        Ok(request) => request,
        Err(rejection) => return Ok(rejection),
    };
    let text = String::from_utf8_lossy(&body).into_owned();
    let (status, reply) = read_json(flink.pass_on(Request::from_parts(head, body.into())).await?).await?;
    if let Some(trigger) = trigger_of(&reply) {
        let noted = note(kv, &FlinkDisposalKey { trigger }, PATH, &text).await;
        let _ = noted.inspect_err(|error| tracing::warn!(%error, "failed to journal a savepoint disposal; it will not survive a JobManager failover"));
    }
    Ok(respond::json(status, &reply))
}

/// Returns the status of a disposal, and resubmits it if the cluster has lost it.
pub(crate) async fn read(
    kv: &dyn Kv,
    flink: &Cluster,
    key: &FlinkDisposalKey,
    request: Request,
) -> Result<Response, ClusterError> {
    let Ok(Some(operation)) = noted(kv, key).await else { return flink.pass_on(request).await };
    if let Some(result) = operation.result {
        return Ok(kept(result));
    }
    let current_trigger = operation.trigger.as_deref().unwrap_or(&key.trigger);
    let reply = match flink.get(&format!("{PATH}/{current_trigger}")).await {
        Err(ClusterError::Rejected { status: StatusCode::NOT_FOUND, .. }) => {
            tracing::info!(trigger = key.trigger, "Flink lost a savepoint disposal; resubmitting it");
            let (status, reply) = read_json(repeat(flink, &operation).await?).await?;
            let Some(trigger) = trigger_of(&reply) else { return Ok(respond::json(status, &reply)) };
            // If this write fails, the next poll resubmits the disposal, which is harmless.
            let _ = put(kv, key, &FlinkOperation { trigger: Some(trigger), ..operation }).await;
            return Ok(in_progress());
        }
        reply => outcome(reply?, operation.trigger.is_some()),
    };
    if responses::Operation::deserialize(&reply).is_ok_and(|status| status.has_ended()) {
        let _ = put(kv, key, &FlinkOperation { result: Some(reply.to_string()), ..operation }).await;
    }
    Ok(respond::ok(&reply))
}

/// Returns the result for the client. If a resubmitted disposal finds no savepoint, the first one deleted it.
fn outcome(reply: Value, is_repeated: bool) -> Value {
    let operation = responses::Operation::deserialize(&reply).unwrap_or_default();
    match is_repeated && operation.failure().is_some_and(|trace| trace.contains(FILE_NOT_FOUND)) {
        true => json!({ "status": { "id": "COMPLETED" }, "operation": {} }),
        false => reply,
    }
}

/// Reads a small JSON response of the cluster.
async fn read_json(reply: Response) -> Result<(StatusCode, Value), ClusterError> {
    let (head, body) = reply.into_parts();
    let body = whole_answer(body).await?;
    let unreadable = |error| ClusterError::Silent(format!("the response is not JSON: {error}"));
    Ok((head.status, serde_json::from_slice(&body).map_err(unreadable)?))
}

/// Extracts the trigger id that Flink generated.
fn trigger_of(reply: &Value) -> Option<String> {
    responses::Triggered::deserialize(reply).ok()?.trigger_id()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_first_try_deleted_is_deleted() {
        let failed = |class: &str| json!({ "operation": { "failure-cause": { "stack-trace": class } } });
        let gone = failed("java.io.FileNotFoundException: Cannot find checkpoint or savepoint");
        assert_eq!(outcome(gone.clone(), false), gone, "nobody has tried before");
        assert_eq!(outcome(gone, true)["operation"], json!({}));
        let other = failed("java.io.IOException: no");
        assert_eq!(outcome(other.clone(), true), other);
    }
}
