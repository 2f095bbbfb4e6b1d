//! Reads a job with the jobs of its TaskManagers.

use records::applications::TaskManagerRow;
use records::keys::JobKey;
use records::listing::Row;
use records::record::Job;
use records::{JobId, Scope};

use crate::error::ApiError;
use crate::state::AppState;

/// The processes of one job.
pub(in crate::console) struct Processes {
    pub id: JobId,
    pub job: Job,
    /// Empty unless the job is a Flink application.
    pub task_managers: Vec<TaskManagerRow>,
}

/// Returns `None` if the job's record has expired or cannot be read.
pub(in crate::console) async fn read(app: &AppState, id: &JobId) -> Result<Option<Processes>, ApiError> {
    let key = JobKey::new(id);
    let Some(job) = app.fresh(Scope::default().and_key(&key)).await?.readable(&key)? else { return Ok(None) };
    let task_managers = task_managers(app, id, &job).await?;
    Ok(Some(Processes { id: id.clone(), job: job.value, task_managers }))
}

/// Returns the processes besides the JobManager of each row. An ended application lists them only on its own page.
pub(in crate::console) async fn of_rows(
    app: &AppState,
    rows: &[Row],
) -> Result<Vec<Vec<TaskManagerRow>>, ApiError> {
    let mut all = Vec::new();
    for row in rows {
        let mut processes = Vec::new();
        if let Some(job) = row.job.as_ref().filter(|job| !job.state().is_terminal()) {
            processes.extend(standby_job_manager(app, &row.job_id, &job.job).await?);
            processes.extend(task_managers(app, &row.job_id, &job.job).await?);
        }
        all.push(processes);
    }
    Ok(all)
}

pub(super) async fn task_managers(
    app: &AppState,
    id: &JobId,
    job: &Job,
) -> Result<Vec<TaskManagerRow>, ApiError> {
    if !job.is_application() {
        return Ok(Vec::new());
    }
    Ok(TaskManagerRow::all(&app.fresh(TaskManagerRow::scope(id, job)).await?, id, job))
}

pub(super) async fn standby_job_manager(
    app: &AppState,
    id: &JobId,
    job: &Job,
) -> Result<Option<TaskManagerRow>, ApiError> {
    let Some(standby) = job.standby_job(id) else { return Ok(None) };
    let view = app.fresh(Scope::default().and_key(&JobKey::new(&standby))).await?;
    Ok(TaskManagerRow::standby_job_manager(&view, id, job))
}
