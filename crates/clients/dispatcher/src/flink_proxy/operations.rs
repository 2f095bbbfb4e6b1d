//! Proxies asynchronous operations on Flink jobs: savepoints, checkpoints and stops.
//!
//! A client triggers an operation and polls for its result by trigger id. The dispatcher journals each operation, and
//! resubmits it under the same id if a JobManager failover loses it.

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use flink_api::cluster::{Cluster, ClusterError};
use flink_api::job_id;
use flink_api::responses::{self, JobOverview, JobStatus};
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, Method, StatusCode};
use records::JobId;
use records::keys::{FlinkDisposalKey, FlinkOperationKey};
use records::record::FlinkOperation;
use serde_json::{Value, json};

use crate::flink_proxy::disposal;
use crate::flink_proxy::journal::{buffer, in_progress, kept, note, noted, put, repeat, whole_answer};
use crate::flink_proxy::masking::mask_of;
use crate::state::AppState;

/// A request that starts or polls an asynchronous Flink operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Triggers a savepoint, a Flink checkpoint or a stop.
    Begin(JobId),
    /// Polls the status of such an operation.
    Read(FlinkOperationKey),
    /// Triggers the disposal of a savepoint.
    Dispose,
    /// Polls the status of a disposal.
    ReadDisposal(FlinkDisposalKey),
}

impl Operation {
    /// Classifies a request. Returns `None` if it is not about an asynchronous operation.
    pub(crate) fn of(method: &Method, path: &str) -> Option<Self> {
        let job_of = |text: &str| job_id::parse(text)?.parse().ok();
        let steps: Vec<&str> = path.split('/').skip(1).collect();
        match (method.as_str(), steps.as_slice()) {
            ("POST", ["jobs", job, "savepoints" | "checkpoints" | "stop"]) => Some(Self::Begin(job_of(job)?)),
            // A stop is polled through the savepoint that it takes.
            ("GET", ["jobs", job, "savepoints" | "checkpoints", trigger]) => {
                Some(Self::Read(FlinkOperationKey { job: job_of(job)?, trigger: job_id::parse(trigger)? }))
            }
            ("POST", ["savepoint-disposal"]) => Some(Self::Dispose),
            ("GET", ["savepoint-disposal", trigger]) => {
                Some(Self::ReadDisposal(FlinkDisposalKey { trigger: job_id::parse(trigger)? }))
            }
            _ => None,
        }
    }

    /// Forwards the request to the cluster and updates the journal.
    pub(crate) async fn execute(
        self,
        app: &AppState,
        flink: &Cluster,
        request: Request,
    ) -> Result<Response, ClusterError> {
        match self {
            Self::Begin(job) => begin(app, flink, job, request).await,
            Self::Read(key) => read(app, flink, &key, request).await,
            Self::Dispose => disposal::begin(&*app.kv, flink, request).await,
            Self::ReadDisposal(key) => disposal::read(&*app.kv, flink, &key, request).await,
        }
    }
}

async fn begin(
    app: &AppState,
    flink: &Cluster,
    job: JobId,
    request: Request,
) -> Result<Response, ClusterError> {
    let (mut head, body) = match buffer(request).await {
        Ok(request) => request,
        Err(rejection) => return Ok(rejection),
    };
    let Some((trigger, body)) = with_trigger(&body) else {
        // Forward the invalid body, so that the client gets Flink's own error.
        return flink.pass_on(Request::from_parts(head, body.into())).await;
    };
    let key = FlinkOperationKey { job, trigger };
    let noted = note(&*app.kv, &key, head.uri.path(), &body).await;
    let noted = noted.inspect_err(|error| tracing::warn!(%error, "failed to journal a Flink operation; it will not survive a JobManager failover"));
    head.headers.insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
    let response = flink.pass_on(Request::from_parts(head, body.into())).await?;
    if let Ok(Some(lease)) = noted
        && !response.status().is_success()
    {
        // Best effort: the lease expires anyway.
        let _ = app.kv.lease_revoke(lease).await;
    }
    Ok(response)
}

/// Returns the trigger id and the body, with a generated id if it had none. Returns `None` if Flink would reject the
/// body.
fn with_trigger(body: &Bytes) -> Option<(String, String)> {
    let mut stated: Value = if body.is_empty() { json!({}) } else { serde_json::from_slice(body).ok()? };
    let trigger = match stated.get("triggerId") {
        None | Some(Value::Null) => JobId::from_random(rand::random()).to_string(),
        Some(stated) => job_id::parse(stated.as_str()?.trim())?,
    };
    stated.as_object_mut()?.insert("triggerId".into(), trigger.clone().into());
    Some((trigger, stated.to_string()))
}

async fn read(
    app: &AppState,
    flink: &Cluster,
    key: &FlinkOperationKey,
    request: Request,
) -> Result<Response, ClusterError> {
    let response = flink.pass_on(request).await?;
    let (head, body) = response.into_parts();
    let body = whole_answer(body).await?;
    let is_lost = head.status == StatusCode::NOT_FOUND;
    if (is_lost || is_done(&body))
        && let Ok(Some(operation)) = noted(&*app.kv, key).await
    {
        match &operation.result {
            Some(result) => return Ok(kept(result.clone())),
            None if is_lost => return resubmit(flink, key, operation).await,
            None => {
                let text = String::from_utf8_lossy(&body).into_owned();
                let status = serde_json::from_str::<responses::Operation>(&text).unwrap_or_default();
                let result = match status.failure().is_some() {
                    true => mask_of(app, &key.job).await.ok().map(|mask| mask.apply(&text)),
                    false => Some(text),
                };
                // If this write fails, a failover resubmits the operation.
                let _ = put(&*app.kv, key, &FlinkOperation { result, ..operation }).await;
            }
        }
    }
    Ok(Response::from_parts(head, body.into()))
}

fn is_done(body: &[u8]) -> bool {
    serde_json::from_slice::<responses::Operation>(body).is_ok_and(|operation| operation.has_ended())
}

/// Resubmits an operation that was lost in a failover, once the new JobManager runs the job. Until then, the operation
/// is reported as in progress.
async fn resubmit(
    flink: &Cluster,
    key: &FlinkOperationKey,
    operation: FlinkOperation,
) -> Result<Response, ClusterError> {
    let jobs = flink.job_overviews().await?;
    if jobs.iter().any(|job| job.jid == key.job.as_str() && is_ready_for_resubmit(job)) {
        tracing::info!(job = %key.job, trigger = key.trigger, "Flink lost an operation; resubmitting it");
        let response = repeat(flink, &operation).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
    }
    Ok(in_progress())
}

/// Returns true if all of the job's tasks are running, or if it has ended, in which case Flink reports that error.
fn is_ready_for_resubmit(job: &JobOverview) -> bool {
    job.state.is_terminal() || (job.state == JobStatus::Running && job.tasks.running == job.tasks.total)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn only_what_takes_a_while_is_an_operation() {
        let of = |method: Method, path: &str| Operation::of(&method, &path.replace("ID", ID));
        assert_eq!(of(Method::POST, "/jobs/ID/stop"), Some(Operation::Begin(ID.parse().unwrap())));
        let read = FlinkOperationKey { job: ID.parse().unwrap(), trigger: ID.into() };
        assert_eq!(of(Method::GET, "/jobs/ID/savepoints/ID"), Some(Operation::Read(read)));
        assert_eq!(of(Method::POST, "/savepoint-disposal"), Some(Operation::Dispose));
        let read = Operation::ReadDisposal(FlinkDisposalKey { trigger: ID.into() });
        assert_eq!(of(Method::GET, "/savepoint-disposal/ID"), Some(read));
        for other in [
            "/savepoint-disposal",
            "/savepoint-disposal/x",
            "/savepoint-disposals",
            "/jobs",
            "/jobs/ID/checkpoints",
            "/jobs/ID/checkpoints/config",
            "/jobs/ID/checkpoints/details/7",
            "/jobs/ID",
        ] {
            assert_eq!(of(Method::GET, other), None, "{other}");
        }
    }

    #[test]
    fn an_operation_keeps_its_trigger_id_or_gets_one() {
        let with = |body: &str| with_trigger(&Bytes::copy_from_slice(body.as_bytes()));
        let (trigger, body) = with(&format!(r#"{{"triggerId":"{ID}","drain":true}}"#)).unwrap();
        assert_eq!((trigger.as_str(), body.contains("drain")), (ID, true));
        for body in ["", "{}", r#"{"triggerId":null}"#] {
            let (trigger, body) = with(body).unwrap();
            assert!(trigger.len() == 32 && body.contains(&trigger), "{body}");
        }
        for bad in ["[", "[]", r#"{"triggerId":"x"}"#, r#"{"triggerId":7}"#] {
            assert_eq!(with(bad), None, "{bad}");
        }
    }
}
