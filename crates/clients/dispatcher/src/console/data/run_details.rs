//! Reads one run: its job, its timeline and its request.

use flink_api::RestError;
use http::StatusCode;
use records::applications::TaskManagerRow;
use records::history::Timeline;
use records::jobs::JobView;
use records::record::StatedRequest;
use records::runs::{self, RunState};
use records::{JobId, Scope, TriggerId};

use super::processes;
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
    pub task_managers: Vec<TaskManagerRow>,
    pub standby_job_manager: Option<TaskManagerRow>,
}

/// Returns the job of a trigger id.
pub(in crate::console) async fn job_of(app: &AppState, trigger: &TriggerId) -> Result<JobId, ApiError> {
    let found = runs::job_of(&app.fresh(Scope::run(trigger)).await?, trigger)?;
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
    let view = app.fresh(Scope::run(trigger).and_job(id).and_nodes()).await?;
    let state = RunState::read(&view, id, Some(trigger), now_ms)?;
    let (is_deleted, job) = (state.is_deleted(), state.job.ok_or_else(missing)?);
    Ok(RunDetails {
        standby_job_manager: processes::standby_job_manager(app, id, &job.job).await?,
        task_managers: processes::task_managers(app, id, &job.job).await?,
        waiting: state.waiting.filter(|_| !job.state().is_terminal()),
        is_deleted,
        stated: state.run.map(|run| run.stated).or(state.token.map(|token| token.stated)),
        job,
        timeline,
    })
}

fn not_found(text: String) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, text)
}
