//! Handles `GET /run-async/:triggerid`, which returns Flink's asynchronous result and our details under `run`.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::blocking::blocking;
use client_runtime::now_ms;
use flink_api::query::Query;
use flink_api::{RestError, respond};
use http::StatusCode;
use kv_client::TypedKey as _;
use kv_types::Revision;
use records::keys::{JobOwnerKey, NodeKey, RunKey, RunOwnerKey, RunTokenKey};
use records::nodes::failing::with_failure;
use records::ownership::{Actor, Owned as _, OwnedKey as _};
use records::record::{Phase, Run, RunResult, RunToken, TokenEnd};
use records::runs::RunState;
use records::time::rfc3339;
use records::{JobId, Rejection, Scope, TriggerId, View, live};
use rest_types::{ErrorResponse, RunGone, RunStatus};
use tokio::time::Instant;

use crate::admission::parse::trigger_id::parse_trigger;
use crate::api::run_async::response::not_found;
use crate::error::{ApiError, bad_request, private_object};
use crate::params::{Stale, actor_of, parameters_of, revision_of, stale_of, wait_of};
use crate::public_url::PublicUrl;
use crate::services::wait::{wait_until_watching, while_cached_in_progress};
use crate::state::statuses::{Presentation, Remembered, Rendered, Subject};
use crate::state::{AppState, Freshness};

/// Records up to this size are parsed in about 0.1 ms.
const MAX_INLINE_BYTES: usize = 16 << 10;

/// Returns the status and result of a run.
///
/// A run completes when its job has been created or has failed to start. `run.job-state` shows whether the job has
/// ended.
#[utoipa::path(get, path = "/run-async/{triggerid}", tag = "runs", operation_id = "run_status",
    params(("triggerid" = String, Path, description = "The trigger id, percent-encoded"),
        ("wait" = Option<String>, Query, description = "Wait up to this long for the run to complete, such as `30s` or `500ms`. The maximum is 5 minutes"),
        ("revision" = Option<i64>, Query, description = "With `wait`: wait instead for any change of the run or its job after this revision. Pass `run.revision` from the previous response"),
        Stale),
    responses((status = 200, description = "The run's status", body = RunStatus),
        (status = 404, description = "The run does not exist or was deleted", body = ErrorResponse),
        (status = 410, description = "The run completed and its details have expired. The body still has its result", body = RunGone)))]
pub(crate) async fn status(
    State(app): State<AppState>,
    Path(trigger): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let trigger = parse_trigger(&trigger)?;
    let query = parameters_of(&request, &["revision", "stale", "wait"])?;
    let freshness = stale_of(&query)?;
    let wait = Wait::of(&query)?;
    let public = PublicUrl::of(&request);
    let reader = Reader { app: &app, actor: actor_of(&request), prefix: public.prefix() };
    let remembered = app.statuses.get(&trigger);
    let remembered_job = || remembered.as_ref().map(|remembered| remembered.job.clone());
    let mut job = match &wait {
        Some(Wait { until, seen_revision: None }) => {
            Box::pin(while_cached_in_progress(&app, &trigger, *until)).await.or_else(remembered_job)
        }
        // With a wrong guess, the request would wait for a change of another job.
        Some(_) => None,
        None => remembered_job().or_else(|| live::job_of_run(&app.mirror.views().borrow(), &trigger)),
    };
    // A wrong guess of the job costs another read. The job id changes only if the trigger id is reused.
    let view = loop {
        let remembered = remembered.as_deref().filter(|remembered| job.as_ref() == Some(&remembered.job));
        let scope = match remembered {
            Some(remembered) => remembered.scope.clone(),
            None => job.iter().fold(Scope::run(&trigger), Scope::and_job),
        };
        let view = match wait.as_ref().filter(|_| job.is_some()) {
            Some(wait) => Box::pin(wait.until_due(&app, scope, &trigger)).await?,
            None => app.view_of_keys(scope, freshness).await?,
        };
        if let Some(response) = remembered.and_then(|remembered| reader.repeat(remembered, &view)) {
            return Ok(response);
        }
        match Box::pin(reader.job_if_visible(&trigger, &view)).await? {
            Some(found) if job.as_ref() != Some(&found) => job = Some(found),
            _ => break view,
        }
    };
    // Boxed, so that a repeated request does not pay for the size of this future.
    Box::pin(reader.render(trigger, view, freshness)).await
}

/// Returns the remembered response to a plain query, if the run has not changed and the actor may see it.
pub(crate) async fn repeat(app: &AppState, actor: Actor, remembered: &Remembered) -> Option<Response> {
    let view = app.view_of_keys(remembered.scope.clone(), Freshness::Linearizable).await.ok()?;
    Reader { app, actor, prefix: "" }.repeat(remembered, &view)
}

/// The client of one request.
struct Reader<'a> {
    app: &'a AppState,
    actor: Actor,
    /// The prefix of the paths in a response.
    prefix: &'a str,
}

impl Reader<'_> {
    /// `view` must have the remembered scope.
    fn repeat(&self, remembered: &Remembered, view: &View) -> Option<Response> {
        let rendered = remembered.rendered.as_ref()?;
        if self.actor.audience().hides_owner(rendered.subject.owner.as_deref()) {
            return None;
        }
        Some(respond::json_text(StatusCode::OK, rendered.body(view, &self.presentation(&rendered.subject))?))
    }

    /// Returns the run's job. Fails for the run of a private team: access control leaves that to this route's own read.
    async fn job_if_visible(&self, trigger: &TriggerId, view: &View) -> Result<Option<JobId>, RestError> {
        let (audience, trigger) = (self.actor.audience(), trigger.clone());
        parse(view, move |view| {
            let (run, token) = (RunKey::new(&trigger), RunTokenKey::new(&trigger));
            let stored = |key: String| view.snapshot().get(key.as_bytes());
            match stored(run.encode()).or_else(|| stored(token.encode())) {
                Some(kv) if audience.hides_value(kv) => Err(private_object(&run.describe())),
                _ => Ok(live::job_of_run(view, &trigger)),
            }
        })
        .await
    }

    fn presentation(&self, subject: &Subject) -> Presentation {
        Presentation {
            prefix: self.prefix.to_owned(),
            shows_inputs: self.app.may_see_inputs(&self.actor, subject.owner.as_deref()),
            // The watch cache has the nodes, which saves every poll of a waiting run a read of all of them.
            failure: match subject.awaited_reconcilers {
                [] => None,
                awaited => self.app.failing_reconcilers().explain(None, awaited),
            },
        }
    }

    /// Builds the response from a view of the run and its job, and remembers it.
    async fn render(
        &self,
        trigger: TriggerId,
        mut view: View,
        freshness: Freshness,
    ) -> Result<Response, ApiError> {
        let (key, now) = (RunKey::new(&trigger), now_ms());
        let join =
            move |view: &View| view.get(&key)?.map(|run| RunState::of_run(view, run.value, now)).transpose();
        let Some(mut state) = parse(&view, join).await? else {
            return of_token(&trigger, view.get(&RunTokenKey::new(&trigger))?.as_deref());
        };
        let job = state.job_id.clone();
        // Only a job whose owner key has no lease can wait for an unreachable host, so no other needs a node's record.
        let lost_owner = view.readable(&JobOwnerKey::new(&job))?.filter(|owner| owner.lease == 0);
        if let Some(owner) = &lost_owner {
            view = read_with_owner(self.app, Scope::run(&trigger), &job, &owner.node, freshness).await?;
            let (job, trigger) = (job.clone(), trigger.clone());
            state = parse(&view, move |view| RunState::read(view, &job, Some(&trigger), now)).await?;
        }
        let is_explained = view.snapshot().covers_prefix(NodeKey::PREFIX.as_bytes());
        let subject = Subject {
            owner: state.run.as_ref().and_then(Run::owned_by).map(str::to_owned),
            awaited_reconcilers: if is_explained { &[] } else { state.awaited_reconcilers() },
        };
        let presentation = self.presentation(&subject);
        state.waiting = with_failure(state.waiting, presentation.failure.clone());
        let owner = view.readable(&RunOwnerKey::new(&trigger))?.map(|owner| owner.value.node);
        let Some(mut status) = RunStatus::of(&state, owner, view.revision(), &presentation.prefix) else {
            return of_token(&trigger, state.token.as_ref());
        };
        if !presentation.shows_inputs {
            status.run.code = None;
        }
        let body = respond::to_json(&status);
        let changes_with_time =
            state.job.is_some_and(|job| job.wait_reason(now) != job.wait_reason(u64::MAX));
        let rendered = if lost_owner.is_some() || changes_with_time {
            None
        } else {
            Rendered::new(&body, &view, subject, presentation)
        };
        let scope = Scope::run(&trigger).and_job(&job);
        self.app.statuses.insert(trigger, Remembered { job, scope, rendered });
        Ok(respond::json_text(StatusCode::OK, body))
    }
}

/// Parses the records of a view, on another thread if they are large: a replica serves this route where it drives Raft.
async fn parse<T: Send + 'static>(view: &View, read: impl FnOnce(&View) -> T + Send + 'static) -> T {
    if view.snapshot().iter().map(|kv| kv.value.len()).sum::<usize>() <= MAX_INLINE_BYTES {
        return read(view);
    }
    let view = view.clone();
    blocking(move || read(&view)).await
}

/// Reads a job with the registration of `node`, which owned it. It reads all nodes only if that one has gone or no longer
/// owns the job.
async fn read_with_owner(
    app: &AppState,
    scope: Scope,
    job: &JobId,
    node: &str,
    freshness: Freshness,
) -> Result<View, ApiError> {
    let (scope, key) = (scope.and_job(job), NodeKey { node: node.to_owned() });
    let view = app.view(scope.clone().and_key(&key), freshness).await?;
    let found = view.readable(&JobOwnerKey::new(job))?.zip(view.readable(&key)?);
    if found
        .is_some_and(|(owner, registration)| owner.node == node && owner.work_dir == registration.work_dir)
    {
        return Ok(view);
    }
    Ok(app.view(scope.and_nodes(), freshness).await?)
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
            (None, Some(_)) => Err(bad_request("revision requires wait=DURATION, such as wait=30s")),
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
    respond::json(StatusCode::GONE, &RunGone::new(text, token, result.clone()))
}
