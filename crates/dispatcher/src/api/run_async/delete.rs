//! Handles `DELETE /run-async/:triggerid`.
//!
//! One transaction writes the tombstone and the cancel request. The response waits for the job to be killed.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use cluster_member::now_ms;
use flink_rest::respond;
use http::StatusCode;
use records::keys::{RunKey, RunTokenKey};
use records::runs::{Delete, Deleted, delete as plan_delete, is_settled};
use records::{JobId, Scope, TriggerId};
use serde_json::json;
use tokio::time::Instant;

use crate::admission::detached;
use crate::admission::submission::parse_trigger;
use crate::api::openapi::{Cancelling, Refused};
use crate::api::run_async::response::not_found;
use crate::error::{ApiError, of_failure};
use crate::limits::CANCEL_WAIT;
use crate::params::{number_of, parameters_of};
use crate::services::wait::wait_until;
use crate::state::AppState;

/// The handler. `timeout_ms` bounds the wait for the kill; past it the answer is 202.
#[utoipa::path(delete, path = "/run-async/{triggerid}", tag = "runs", operation_id = "run_delete",
    params(("triggerid" = String, Path, description = "The trigger id, percent-encoded"),
        ("timeout_ms" = Option<u64>, Query, description = "How long the answer may wait for the kill")),
    responses((status = 200, description = "Deleted, and nothing of its job runs", body = Object),
        (status = 202, description = "Deleted, and its job is still being killed", body = Cancelling),
        (status = 404, description = "There is none", body = Refused)))]
pub async fn delete(
    State(app): State<AppState>,
    Path(trigger): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let trigger = parse_trigger(&trigger)?;
    let query = parameters_of(&request, &["timeout_ms"])?;
    let wait = number_of(&query, "timeout_ms", "a number of milliseconds")?;
    let wait = wait.map_or(CANCEL_WAIT, |ms| Duration::from_millis(ms).min(CANCEL_WAIT));
    let deadline = Instant::now() + wait;
    let (deleting, of) = (app.clone(), trigger.clone());
    let deleted = detached(async move { carry_delete(&deleting, &of).await }).await?;
    let node = &app.options.node_name;
    tracing::info!(%trigger, job = %deleted.job, node, settled = deleted.settled, "run deleted");
    if deleted.settled || killed(&app, &deleted.job, deadline).await? {
        return Ok(respond::empty(StatusCode::OK));
    }
    Ok(respond::json(StatusCode::ACCEPTED, &json!({ "status": "cancelling", "jobid": deleted.job })))
}

async fn carry_delete(app: &AppState, trigger: &TriggerId) -> Result<Deleted, ApiError> {
    let view = app.fresh(Scope::run(trigger)).await?;
    let of_run = view.get(&RunKey::new(trigger))?.map(|run| run.value.job);
    let of_token = view.get(&RunTokenKey::new(trigger))?.map(|token| token.value.job);
    let Some(job) = of_run.or(of_token) else {
        return Err(not_found(trigger, "there is no such run").into());
    };
    let intent = Delete {
        trigger: trigger.clone(),
        token_retention: app.retentions.token.lease(&*app.kv).await?,
        job_retention: app.retentions.job.lease(&*app.kv).await?,
        now_ms: now_ms(),
    };
    let scope = Scope::run(trigger).and_job(&job);
    let done = app.carry(&scope, |view| plan_delete(view, &intent)).await;
    let ask = format!("GET /run-async/{}", records::keys::encode_segment(trigger.as_str()));
    Ok(done.map_err(|failure| of_failure(failure, &ask))?.answer)
}

/// Waits until nothing of the job runs: the owner said so, or its lease ran out.
async fn killed(app: &AppState, job: &JobId, deadline: Instant) -> Result<bool, ApiError> {
    let settled = wait_until(app, Scope::default().and_job(job), deadline, |view| {
        Ok(is_settled(view, job)?.then_some(()))
    })
    .await?;
    Ok(settled.is_some())
}
