//! Loads the timeline of a job or a run.

use records::history::{self, Timeline, timeline};
use records::keys::JobKey;
use records::{JobId, Scope, TriggerId, migrations};

use crate::error::ApiError;
use crate::state::{AppState, Freshness};

/// Returns a job's timeline, or `None` if the job does not exist.
pub(crate) async fn of_job(
    app: &AppState,
    job: &JobId,
    freshness: Freshness,
) -> Result<Option<Timeline>, ApiError> {
    let view = app.view(history::scope(job), freshness).await?;
    match view.get(&JobKey::new(job))? {
        Some(found) if migrations::needs_its_run(&found) => of_run(app, &found.trigger, job, freshness).await,
        _ => Ok(timeline(&view, job)?),
    }
}

/// Returns the timeline of a run's job, or `None` if the job has expired.
pub(crate) async fn of_run(
    app: &AppState,
    trigger: &TriggerId,
    job: &JobId,
    freshness: Freshness,
) -> Result<Option<Timeline>, ApiError> {
    let view = app.view(Scope::run(trigger).and_history(job), freshness).await?;
    // Another run may have reused the id of an expired job.
    Ok(timeline(&view, job)?.filter(|timeline| timeline.trigger == *trigger))
}
