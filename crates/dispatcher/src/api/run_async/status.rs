//! Handles `GET /run-async/:triggerid`, which returns Flink's asynchronous result and our details under `run`.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use cluster_member::now_ms;
use flink_rest::answers::{QueueStatus, failure_cause};
use flink_rest::query::Query;
use flink_rest::{RestError, respond};
use http::StatusCode;
use meta_client::Stored;
use meta_types::Revision;
use records::jobs::{JobView, lost_host, readable_job as job_view};
use records::keys::{JobKey, RunKey, RunOwnerKey, RunTokenKey};
use records::record::{Phase, Run, RunOwner, RunResult, RunToken, TokenEnd, display_wait_reason};
use records::runs::{main_failure, shown_phase};
use records::time::rfc3339;
use records::{Rejection, Scope, TriggerId, View};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::admission::submission::parse_trigger;
use crate::api::creator::with_creator;
use crate::api::openapi::{Refused, RunGone, RunStatus};
use crate::api::run_async::response::{not_found, queue_status};
use crate::error::ApiError;
use crate::params::{parameters_of, revision_of, stale_of, wait_of};
use crate::public_url::PublicUrl;
use crate::services::wait::{wait_until_watching, while_cached_in_progress};
use crate::state::AppState;

/// Returns the status and result of a run.
///
/// A run completes when its job has been created or has failed to start. `run.job-state` shows whether the job has
/// ended.
#[utoipa::path(get, path = "/run-async/{triggerid}", tag = "runs", operation_id = "run_status",
    params(("triggerid" = String, Path, description = "The trigger id, percent-encoded"),
        ("wait" = Option<String>, Query, description = "Wait up to this long for the run to complete, such as `30s` or `500ms`. The maximum is 5 minutes"),
        ("revision" = Option<i64>, Query, description = "With `wait`: wait instead for any change of the run or its job after this revision. Pass `run.revision` from the previous response"),
        ("stale" = Option<bool>, Query, description = "Allow any replica to serve the read, which may return stale data")),
    responses((status = 200, description = "The run's status", body = RunStatus),
        (status = 404, description = "The run does not exist or was deleted", body = Refused),
        (status = 410, description = "The run completed and its details have expired. The body still has its result", body = RunGone)))]
pub async fn status(
    State(app): State<AppState>,
    Path(trigger): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let trigger = parse_trigger(&trigger)?;
    let query = parameters_of(&request, &["revision", "stale", "wait"])?;
    let freshness = stale_of(&query)?;
    let wait = Wait::of(&query)?;
    let public = PublicUrl::of(&request);
    let mut job = match &wait {
        Some(Wait { until, seen_revision: None }) => while_cached_in_progress(&app, &trigger, *until).await,
        Some(_) | None => None,
    };
    // The job id never changes once a run is admitted, so the job can be read in a second step.
    let (view, run) = loop {
        let scope = job.iter().fold(Scope::run(&trigger), Scope::and_job);
        let view = match wait.as_ref().filter(|_| job.is_some()) {
            Some(wait) => wait.until_due(&app, scope, &trigger).await?,
            None => app.view(scope, freshness).await?,
        };
        let Some(run) = view.get(&RunKey::new(&trigger))? else {
            return status_response(&view, &trigger, None, &public);
        };
        if job.replace(run.job.clone()).as_ref() == Some(&run.job) {
            break (view, run);
        }
    };
    let waits = match job_view(&view, &run.job)?.filter(|job| job.is_kept) {
        Some(job) => lost_host(&app.view(Scope::nodes(), freshness).await?, &job)?,
        None => None,
    };
    status_response(&view, &trigger, waits, &public)
}

/// Builds the response from the run's record, or from its token if the record is gone. `waits` is set while the job
/// waits for an unreachable host.
fn status_response(
    view: &View,
    trigger: &TriggerId,
    waits: Option<String>,
    public: &PublicUrl,
) -> Result<Response, ApiError> {
    let Some(run) = view.get(&RunKey::new(trigger))? else {
        return of_token(trigger, view.get(&RunTokenKey::new(trigger))?.as_deref());
    };
    let unreadable = view.read_error(&JobKey::new(&run.job))?;
    let waits =
        unreadable.map(|error| format!("the record of job {} is unreadable: {error}", run.job)).or(waits);
    let facts = RunFacts {
        run: &run,
        owner: view.readable(&RunOwnerKey::new(trigger))?,
        job: job_view(view, &run.job)?,
        waits,
        revision: view.revision(),
        public,
    };
    Ok(respond::ok(&facts.to_json()))
}

/// The parameters of a long poll.
struct Wait {
    until: Instant,
    /// The revision that the client has already seen.
    seen_revision: Option<Revision>,
}

impl Wait {
    fn of(query: &Query) -> Result<Option<Self>, RestError> {
        let seen_revision = revision_of(query)?;
        match (wait_of(query)?, seen_revision) {
            (Some(wait), seen_revision) => Ok(Some(Self { until: Instant::now() + wait, seen_revision })),
            (None, None) => Ok(None),
            (None, Some(_)) => {
                let text = "revision requires wait=DURATION, such as wait=30s";
                Err(RestError::new(StatusCode::BAD_REQUEST, text))
            }
        }
    }

    async fn until_due(&self, app: &AppState, scope: Scope, trigger: &TriggerId) -> Result<View, ApiError> {
        let watched = match self.seen_revision {
            Some(_) => scope.clone(),
            None => Scope::default().and_key(&RunKey::new(trigger)),
        };
        let due = wait_until_watching(app, scope.clone(), &watched, self.until, |view| {
            Ok(self.is_due(view, trigger)?.then(|| view.clone()))
        });
        match due.await? {
            Some(view) => Ok(view),
            None => Ok(app.fresh(scope).await?),
        }
    }

    fn is_due(&self, view: &View, trigger: &TriggerId) -> Result<bool, Rejection> {
        let Some(run) = view.get(&RunKey::new(trigger))? else { return Ok(true) };
        Ok(match self.seen_revision {
            None => run.phase == Phase::Completed,
            Some(known) => view.snapshot().iter().any(|kv| kv.mod_revision > known),
        })
    }
}

struct RunFacts<'a> {
    run: &'a Stored<Run>,
    owner: Option<Stored<RunOwner>>,
    job: Option<JobView>,
    waits: Option<String>,
    revision: Revision,
    public: &'a PublicUrl,
}

impl RunFacts<'_> {
    fn to_json(&self) -> Value {
        json!({
            "status": queue_status(self.run).to_json(),
            "operation": operation(self.run.result.as_ref()),
            "run": self.extras(),
        })
    }

    fn extras(&self) -> Value {
        let run = self.run;
        let job = self.job.as_ref();
        let attempts = job.map_or(run.attempts, |job| job.job.attempt);
        let waiting = match job {
            _ if self.waits.is_some() => self.waits.clone(),
            Some(job) => job.wait_reason(now_ms()),
            None => run.waiting.as_deref().map(display_wait_reason),
        };
        let failure = job.and_then(|job| main_failure(&job.job));
        let facts = json!({
            "phase": shown_phase(run, job.map(|job| &job.job.value)),
            "jobid": run.job,
            "revision": self.revision,
            "program": run.program.unit.to_string(),
            "packages": run.class_path.iter().map(|package| package.unit.to_string()).collect::<Vec<_>>(),
            "owner": self.owner.as_ref().map(|owner| &owner.node),
            "job-state": job.map(|job| job.state().as_str()),
            "job-node": job.and_then(|job| job.owner.as_ref()).map(|owner| &owner.node),
            "job-epoch": job.and_then(|job| job.epoch),
            "attempts": attempts,
            "waiting": waiting,
            "main-failure": failure,
            "labels": run.labels(),
            "accepted-at": run.accepted_at_ms,
            "accepted-by": (!run.accepted_by.is_empty()).then_some(&run.accepted_by),
            "completed-at": run.completed_at_ms,
            "output": output(run, attempts, self.public),
        });
        with_creator(facts, &run.value)
    }
}

/// Returns the paths of the latest attempt's output.
fn output(run: &Run, attempts: u32, public: &PublicUrl) -> Value {
    if attempts == 0 {
        return Value::Null;
    }
    let at = |stream: &str| public.path(&format!("/jobs/{}/attempts/{attempts}/{stream}", run.job));
    json!({ "stdout": at("stdout"), "stderr": at("stderr") })
}

fn operation(result: Option<&RunResult>) -> Value {
    match result {
        None => Value::Null,
        Some(RunResult::Jobid(job)) => json!({ "jobid": job }),
        Some(RunResult::FailureCause(cause)) => failure_cause(&cause.class, &cause.stack_trace),
    }
}

/// Builds the response for a run without a record. Its token may still hold the result.
fn of_token(trigger: &TriggerId, token: Option<&RunToken>) -> Result<Response, ApiError> {
    match token.map(|token| (token, &token.end)) {
        None => Err(not_found(trigger, "there is no such run").into()),
        Some((token, TokenEnd::Deleted)) => {
            Err(not_found(trigger, &format!("it was deleted at {}", rfc3339(token.ended_at_ms))).into())
        }
        Some((token, TokenEnd::Completed(result))) => Ok(gone(trigger, token, result)),
    }
}

/// Builds the 410 for a run whose details have expired, with its result and completion time.
fn gone(trigger: &TriggerId, token: &RunToken, result: &RunResult) -> Response {
    let outcome = match result {
        RunResult::Jobid(job) => format!("job {job} was created"),
        RunResult::FailureCause(cause) => {
            let reason = cause.stack_trace.lines().next().map(|line| format!(": {line}")).unwrap_or_default();
            format!("main() failed or no job was created: {}{reason}", cause.class)
        }
    };
    let at = rfc3339(token.ended_at_ms);
    let text =
        format!("run \"{trigger}\" completed at {at}: {outcome}; its details have expired (run.retention)");
    let facts = json!({ "phase": Phase::Completed, "jobid": token.job, "completed-at": token.ended_at_ms });
    let body = json!({
        "errors": [text],
        "status": QueueStatus::Completed.to_json(),
        "operation": operation(Some(result)),
        "run": with_creator(facts, token),
    });
    respond::json(StatusCode::GONE, &body)
}
