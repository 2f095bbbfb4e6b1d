//! Reads one run: its job, its timeline and its request.

use flink_rest::RestError;
use http::StatusCode;
use records::history::Timeline;
use records::jobs::{JobView, job, lost_host};
use records::keys::{RunKey, RunTokenKey};
use records::record::{StatedRequest, TokenEnd};
use records::{JobId, Scope, TriggerId};

use crate::error::ApiError;
use crate::services::history::of_job;
use crate::state::{AppState, Freshness};

/// One run and its job.
pub(in crate::console) struct RunDetails {
    pub job: JobView,
    pub timeline: Timeline,
    /// What the job waits for.
    pub waiting: Option<String>,
    /// The request as it was sent, while the trigger id is reserved.
    pub stated: Option<StatedRequest>,
    pub is_deleted: bool,
}

/// Returns the job of a trigger id.
pub(in crate::console) async fn job_of(app: &AppState, trigger: &TriggerId) -> Result<JobId, ApiError> {
    let view = app.fresh(Scope::run(trigger)).await?;
    let of_token = view.get(&RunTokenKey::new(trigger))?.map(|token| token.value.job);
    let found = view.get(&RunKey::new(trigger))?.map(|run| run.value.job).or(of_token);
    Ok(found.ok_or_else(|| not_found(format!("there is no run \"{trigger}\", or it has expired")))?)
}

pub(in crate::console) async fn read(
    app: &AppState,
    id: &JobId,
    now_ms: u64,
) -> Result<RunDetails, ApiError> {
    let missing = || not_found(format!("there is no job {id}, or it has expired"));
    let timeline = of_job(app, id, Freshness::Linearizable).await?.ok_or_else(missing)?;
    let trigger = &timeline.trigger;
    let view = app.fresh(Scope::run(trigger).and_job(id)).await?;
    let job = job(&view, id)?.ok_or_else(missing)?;
    let lost = if job.is_kept { lost_host(&app.fresh(Scope::nodes()).await?, &job)? } else { None };
    // Another run may have reused an expired trigger id.
    let run = view.readable(&RunKey::new(trigger))?.filter(|run| run.job == *id);
    let token = view.readable(&RunTokenKey::new(trigger))?.filter(|token| token.job == *id);
    Ok(RunDetails {
        waiting: lost.or_else(|| job.wait_reason(now_ms)).filter(|_| !job.state().is_terminal()),
        is_deleted: token.as_ref().is_some_and(|token| token.end == TokenEnd::Deleted),
        stated: run.map(|run| run.value.stated).or(token.map(|token| token.value.stated)),
        job,
        timeline,
    })
}

fn not_found(text: String) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, text)
}
