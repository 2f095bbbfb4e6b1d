//! Handles `DELETE /run-async/:triggerid`.
//!
//! One transaction writes the tombstone and the cancel request. The response waits for the job to be killed.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::respond;
use http::StatusCode;
use records::damaged::{is_job_damaged, is_run_damaged, run_scope, salvage_run};
use records::keys::{JobOwnerKey, PinKey, RunKey};
use records::ownership::Actor;
use records::record::Phase;
use records::runs::{Delete, Deleted, delete as plan_delete, is_settled, job_of};
use records::{JobId, Scope, TriggerId, View};
use rest_types::{Cancelling, ErrorResponse};
use tokio::time::Instant;

use crate::admission::detached;
use crate::admission::parse::trigger_id::parse_trigger;
use crate::api::run_async::response::not_found;
use crate::error::ApiError;
use crate::limits::CANCEL_WAIT;
use crate::params::{actor_of, number_of, parameters_of};
use crate::services::cancel::cancel_job;
use crate::services::wait::wait_until;
use crate::state::AppState;

/// Deletes a run.
///
/// If the run is still in progress, its job is cancelled, and the request waits for the job to stop. The job of a
/// completed run keeps running. The trigger id stays reserved for `run.token-retention`.
#[utoipa::path(delete, path = "/run-async/{triggerid}", tag = "runs", operation_id = "run_delete",
    params(("triggerid" = String, Path, description = "The trigger id, percent-encoded"),
        ("timeout_ms" = Option<u64>, Query, description = "How long to wait for the job to stop, in milliseconds. The default and maximum is 20 seconds")),
    responses((status = 200, description = "The run is deleted, and any cancellation is complete", body = Object),
        (status = 202, description = "The run is deleted, and its job is still being cancelled", body = Cancelling),
        (status = 404, description = "The run does not exist", body = ErrorResponse)))]
pub(crate) async fn delete(
    State(app): State<AppState>,
    Path(trigger): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let trigger = parse_trigger(&trigger)?;
    let query = parameters_of(&request, &["timeout_ms"])?;
    let wait = number_of(&query, "timeout_ms", "a number of milliseconds")?;
    let wait = wait.map_or(CANCEL_WAIT, |ms| Duration::from_millis(ms).min(CANCEL_WAIT));
    let deadline = Instant::now() + wait;
    let (deleting, of, actor) = (app.clone(), trigger.clone(), actor_of(&request));
    let deleted = detached(async move { commit_delete(&deleting, &of, &actor).await }).await?;
    let node = &app.options.node_name;
    tracing::info!(%trigger, job = %deleted.job, node, settled = deleted.settled, "run deleted");
    if deleted.settled || wait_until_stopped(&app, &deleted.job, deadline).await? {
        return Ok(respond::empty(StatusCode::OK));
    }
    Ok(respond::json(StatusCode::ACCEPTED, &Cancelling::from(deleted.job)))
}

async fn commit_delete(app: &AppState, trigger: &TriggerId, actor: &Actor) -> Result<Deleted, ApiError> {
    let status_route = format!("GET /run-async/{}", records::keys::encode_segment(trigger.as_str()));
    let intent = Delete {
        trigger: trigger.clone(),
        token_retention: app.retentions.token.lease(&*app.kv).await?,
        job_retention: app.retentions.job.lease(&*app.kv).await?,
        now_ms: now_ms(),
    };
    let mut view = app.fresh(Scope::run(trigger)).await?;
    if is_run_damaged(&view, trigger)? {
        let salvage = |view: &View| actor.check_run(view, trigger).and_then(|()| salvage_run(view, &intent));
        app.commit(&run_scope(trigger), &status_route, salvage).await?;
        tracing::warn!(%trigger, "replaced the damaged records of a run with a tombstone");
        view = app.fresh(Scope::run(trigger)).await?;
    }
    let in_progress = view.get(&RunKey::new(trigger))?.is_some_and(|run| run.phase != Phase::Completed);
    let job = job_of(&view, trigger)?.ok_or_else(|| not_found(trigger, "there is no such run"))?;
    let scope = Scope::run(trigger).and_job(&job);
    if is_job_damaged(&app.fresh(scope.clone()).await?, &job)?
        && (in_progress || has_ended(app, &job).await?)
    {
        match cancel_job(app, &job, false, actor).await {
            // Only the owner key or the cancel request was damaged, and the job has ended.
            Err(_) if !is_job_damaged(&app.fresh(scope.clone()).await?, &job)? => {}
            cancelled => cancelled?,
        }
    }
    let delete = |view: &View| actor.check_run(view, trigger).and_then(|()| plan_delete(view, &intent));
    app.commit_only_write(&scope, &status_route, delete).await
}

/// True if the job has neither an owner nor a pin. Deleting a completed run must leave a live job running.
async fn has_ended(app: &AppState, job: &JobId) -> Result<bool, ApiError> {
    let view = app.fresh(Scope::default().and_job(job).and_all::<PinKey>()).await?;
    let is_pinned = view.keys::<PinKey>()?.iter().any(|pin| pin.job == *job);
    Ok(!is_pinned && view.created_at(&JobOwnerKey::new(job))?.is_none())
}

/// Waits until the job has no running process, because its owner reported that or the owner's lease expired.
async fn wait_until_stopped(app: &AppState, job: &JobId, deadline: Instant) -> Result<bool, ApiError> {
    let settled = wait_until(app, Scope::default().and_job(job), deadline, |view| {
        Ok(is_settled(view, job)?.then_some(()))
    })
    .await?;
    Ok(settled.is_some())
}
