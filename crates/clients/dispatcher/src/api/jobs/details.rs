//! Reports a job's exceptions, configuration, plan, metrics and accumulators from its record.

use std::collections::BTreeMap;

use axum::extract::{Path, RawPathParams, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::exceptions::{DEFAULT_EXCEPTIONS, JobFailure, JobFailures};
use flink_api::mask::HIDDEN;
use flink_api::{RestError, respond};
use records::jobs::{JobView, ON_LOST_STORE};
use records::ownership::Owned as _;
use records::record::{Exit, Job, JobState, RestartStrategy};
use serde_json::{Value, json};

use crate::api::jobs::lookup::{cause_of, facts, job_in_path};
use crate::api::settings::pairs;
use crate::error::ApiError;
use crate::params::{actor_of, check_ids, freshness_of, path_parameter, query_of};
use crate::state::AppState;

/// Handles `GET /jobs/:jobid/exceptions`, which returns the job's recorded failures.
pub(crate) async fn exceptions(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = query_of(&request)?;
    let limit = match query.non_empty("maxExceptions") {
        None => DEFAULT_EXCEPTIONS,
        Some(text) => text.parse().map_err(|_| RestError::bad_query_parameter("maxExceptions", text))?,
    };
    let job = job_in_path(&app, &id, freshness_of(&request)?).await?;
    // Recorded failures have no labels, so a label filter matches none.
    let failures = match query.non_empty("failureLabelFilter") {
        Some(_) => JobFailures::default(),
        None => failures(&job.job),
    };
    Ok(respond::ok(&failures.to_json(limit)))
}

/// Returns the failure that ended the job, and the last failure that caused a restart.
fn failures(job: &Job) -> JobFailures {
    let failed = job.state == JobState::Failed;
    let last = job.attempts.last();
    let node = last.map(|attempt| attempt.owner.node.clone());
    let ended = job.exit.as_ref().filter(|_| failed).map(|exit| {
        let at_ms = job.ended_at_ms.unwrap_or(job.admitted_at_ms);
        JobFailure { node: node.clone(), ..failure(exit, at_ms) }
    });
    let restarted = job.last_failure.as_ref().map(|exit| {
        // The time of this failure is not recorded. The start of the newest attempt approximates it.
        failure(exit, last.map_or(job.admitted_at_ms, |attempt| attempt.started_at_ms))
    });
    let more = job.failures > 1;
    JobFailures { known: ended.into_iter().chain(restarted).collect(), more }
}

fn failure(exit: &Exit, at_ms: u64) -> JobFailure {
    let (class, text) = cause_of(exit);
    let text = if text.is_empty() { class.clone() } else { text };
    JobFailure { class, text, at_ms, node: None }
}

/// Returns the job's configuration, with the values hidden unless the caller may see them.
fn settings_for(app: &AppState, request: &Request, job: &Job) -> BTreeMap<String, String> {
    let mut settings = job.spec.configuration.clone();
    if !app.may_see_inputs(&actor_of(request), job.owned_by()) {
        settings.values_mut().for_each(|value| HIDDEN.clone_into(value));
    }
    settings
}

/// Handles `GET /jobs/:jobid/config`.
pub(crate) async fn config(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let job = job_in_path(&app, &id, freshness_of(&request)?).await?;
    let spec = &job.job.spec;
    Ok(respond::ok(&json!({
        "jid": job.id.as_str(),
        "name": spec.name,
        "execution-config": {
            "restart-strategy": describe_strategy(&spec.restart),
            "job-parallelism": spec.parallelism,
            "object-reuse-mode": false,
            "user-config": settings_for(&app, &request, &job.job),
        },
    })))
}

fn describe_strategy(strategy: &RestartStrategy) -> String {
    match strategy {
        RestartStrategy::None => "Restart deactivated.".to_owned(),
        RestartStrategy::OnContainerLoss => "Restart after the loss of a container only.".to_owned(),
        RestartStrategy::FixedDelay { attempts, delay_ms, .. } => {
            format!("Restart with fixed delay ({delay_ms} ms). #{attempts} restart attempts.")
        }
        RestartStrategy::ExponentialDelay(backoff) => format!(
            "Restart with exponential delay (from {} ms to {} ms). {} restart attempts in a row.",
            backoff.initial_ms,
            backoff.max_ms,
            backoff.attempts.map_or_else(|| "Any number of".to_owned(), |attempts| format!("#{attempts}"))
        ),
    }
}

/// Handles `GET /jobs/:jobid/jobmanager/config`, which returns the job's configuration and the defaults that were
/// applied.
pub(crate) async fn job_manager_config(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let job = job_in_path(&app, &id, freshness_of(&request)?).await?;
    let spec = &job.job.spec;
    let mut settings = settings_for(&app, &request, &job.job);
    settings.extend(job.job.parallelism().map(|it| ("parallelism.default".to_owned(), it.to_string())));
    settings.insert("restart-strategy.type".to_owned(), spec.restart.as_str().to_owned());
    settings.insert(ON_LOST_STORE.to_owned(), spec.on_lost_store.as_str().to_owned());
    let settings = settings.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    Ok(respond::ok(&pairs(settings)))
}

/// Handles `GET /jobs/:jobid/plan`. The plan of a process job has no nodes.
pub(crate) async fn plan(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let job = job_in_path(&app, &id, freshness_of(&request)?).await?;
    Ok(respond::ok(&json!({ "plan": facts(&job).plan() })))
}

/// Handles `GET /jobs/:jobid/metrics`, which lists the metric names, or the values of those in `get`. As in Flink,
/// unknown names are omitted.
pub(crate) async fn metrics(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = query_of(&request)?;
    let job = job_in_path(&app, &id, freshness_of(&request)?).await?;
    let known = job_metrics(&job, now_ms());
    let body: Value = match query.non_empty("get") {
        None => known.iter().map(|(name, _)| json!({ "id": name })).collect(),
        Some(wanted) => {
            let wanted = wanted.split(',').filter_map(|name| known.iter().find(|(known, _)| *known == name));
            wanted.map(|(name, value)| json!({ "id": name, "value": value.to_string() })).collect()
        }
    };
    Ok(respond::ok(&body))
}

/// Returns the Flink job metrics that can be derived from the job's record.
fn job_metrics(view: &JobView, now_ms: u64) -> [(&'static str, i64); 2] {
    let job = &view.job;
    let since = job.attempts.last().map(|attempt| attempt.started_at_ms).max(job.created_at_ms);
    let uptime = match (view.state(), since) {
        (state, _) if state.is_terminal() => -1,
        (JobState::Running, Some(since)) => i64::try_from(now_ms.saturating_sub(since)).unwrap_or(i64::MAX),
        _ => 0,
    };
    [("numRestarts", i64::from(job.main_starts().saturating_sub(1))), ("uptime", uptime)]
}

/// Handles `GET /jobs/:jobid/accumulators`. A process job has none.
pub(crate) async fn accumulators(
    State(app): State<AppState>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    job_in_path(&app, &id, freshness_of(&request)?).await?;
    Ok(respond::ok(&json!({
        "job-accumulators": [],
        "user-task-accumulators": [],
        "serialized-user-task-accumulators": {},
    })))
}

/// Returns 404 for `GET /jobs/:jobid/vertices/:vertexid` and the routes below it, because a process job has no
/// vertices.
pub(crate) async fn no_vertex(
    State(app): State<AppState>,
    parameters: RawPathParams,
    request: Request,
) -> Result<Response, ApiError> {
    check_ids(&parameters)?;
    let vertex = path_parameter(&parameters, "vertexid");
    job_in_path(&app, path_parameter(&parameters, "jobid"), freshness_of(&request)?).await?;
    Err(RestError::not_found(format!("JobVertex {vertex} not found")).into())
}
