//! Looks up a job and converts its record to the fields of Flink's responses.

use flink_api::RestError;
use flink_api::answers::JobFacts;
use records::jobs::{JobView, job as job_view};
use records::record::{Exit, ExitClass, Job};
use records::{JobId, Scope};

use crate::error::ApiError;
use crate::params::job_id_in_path;
use crate::state::{AppState, Freshness};

/// Looks up the job whose id is in a path. Fails with Flink's error if the id is invalid or unknown.
pub(crate) async fn job_in_path(app: &AppState, id: &str, freshness: Freshness) -> Result<JobView, ApiError> {
    one_job(app, &job_id_in_path(id)?, freshness).await
}

pub(super) async fn one_job(app: &AppState, id: &JobId, freshness: Freshness) -> Result<JobView, ApiError> {
    let view = app.view_of_keys(Scope::default().and_job(id), freshness).await?;
    Ok(job_view(&view, id)?.ok_or_else(|| job_not_found(id))?)
}

fn job_not_found(id: &JobId) -> RestError {
    RestError::not_found(format!("Job {id} not found"))
}

/// Extracts the data for Flink's responses from a job's record.
pub(crate) fn facts(view: &JobView) -> JobFacts {
    let job: &Job = &view.job;
    let state = view.state();
    let mut timestamps = vec![("INITIALIZING".to_owned(), job.admitted_at_ms)];
    if let Some(created) = job.created_at_ms {
        timestamps.push(("CREATED".to_owned(), created));
        timestamps.push(("RUNNING".to_owned(), created));
    }
    if let (true, Some(ended)) = (state.is_terminal(), job.ended_at_ms) {
        timestamps.push((state.as_str().to_owned(), ended));
    }
    let started = job.attempts.last().map(|attempt| attempt.started_at_ms);
    JobFacts {
        id: view.id.as_str().to_owned(),
        name: job.spec.name.clone(),
        state: state.as_str().to_owned(),
        start_ms: job.admitted_at_ms,
        end_ms: job.ended_at_ms,
        modified_ms: job.ended_at_ms.or(job.created_at_ms).or(started).unwrap_or(job.admitted_at_ms),
        timestamps,
        parallelism: job.spec.parallelism,
    }
}

/// Returns the class and the text of a job's failure. The text has the exit code or signal, if any, and then the last
/// lines of stderr. A run's result uses the same format.
pub(crate) fn cause_of(exit: &Exit) -> (String, String) {
    let code = exit.code.map(|code| format!("exit code {code}"));
    let signal = exit.signal.map(|signal| format!("killed by signal {signal}"));
    let detail = Some(exit.text.clone()).filter(|text| !text.is_empty());
    let lines: Vec<String> = [code, signal, detail].into_iter().flatten().collect();
    (exit.class.clone().unwrap_or_else(|| ExitClass::MainFailed.to_string()), lines.join("\n"))
}
