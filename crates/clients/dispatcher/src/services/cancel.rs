//! Stores the request to cancel a job.

use client_runtime::now_ms;
use flink_api::RestError;
use http::StatusCode;
use records::damaged::{is_job_damaged, job_scope, salvage_job};
use records::jobs::{Cancel, cancel_by_force, request_cancel};
use records::keys::JobKey;
use records::ownership::Actor;
use records::{Class, Failure, JobId, Scope, View};

use crate::error::{ApiError, of_failed_sole_write};
use crate::state::AppState;

/// Stores a cancel request. With `force`, the job ends without waiting for an unreachable host ([`cancel_by_force`]).
pub(crate) async fn cancel_job(
    app: &AppState,
    id: &JobId,
    force: bool,
    actor: &Actor,
) -> Result<(), ApiError> {
    cancel_because(app, id, force, actor, "cancelled by a user").await
}

/// Like [`cancel_job`], with the text of the job's exit.
pub(super) async fn cancel_because(
    app: &AppState,
    id: &JobId,
    force: bool,
    actor: &Actor,
    reason: &str,
) -> Result<(), ApiError> {
    let mut intent = Cancel {
        job: id.clone(),
        reason: reason.to_owned(),
        retention: app.retentions.job.lease(&*app.kv).await?,
        now_ms: now_ms(),
    };
    let scope = Scope::default().and_job(id).and_nodes();
    let (key, status_route) = (JobKey::new(id), format!("GET /jobs/{id}/status"));
    let view = app.fresh(scope.clone()).await?;
    if view.is_damaged(&key)? {
        intent.reason += "; its record was damaged, so its earlier state is unknown";
    }
    if is_job_damaged(&view, id)? {
        let salvage = |view: &View| actor.check(view, &key).and_then(|()| salvage_job(view, &intent));
        app.commit(&job_scope(id), &status_route, salvage).await?;
        tracing::warn!(job = %id, "replaced the damaged records of a job in order to cancel it");
    }
    let planner = if force { cancel_by_force } else { request_cancel };
    match app.commit_plan(&scope, |view| actor.check(view, &key).and_then(|()| planner(view, &intent))).await
    {
        Ok(_) => Ok(()),
        Err(Failure::Rejected(rejection)) if rejection.class == Class::NotFound => {
            Err(RestError::handler(StatusCode::NOT_FOUND, "Job could not be found.").into())
        }
        Err(Failure::Rejected(rejection)) if rejection.class == Class::WrongState => {
            let text = "Job cancellation failed because the job has already reached another terminal state";
            Err(RestError::handler(StatusCode::CONFLICT, format!("{text}: {rejection}.")).into())
        }
        Err(failure) => Err(of_failed_sole_write(failure, &status_route)),
    }
}
