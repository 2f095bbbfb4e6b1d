//! Creates, changes, pauses, resumes, triggers, backfills and deletes a schedule, and dismisses its failures.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::query::Query;
use flink_api::{RestError, respond};
use kv_client::TypedKey as _;
use kv_types::KeyRange;
use records::keys::ScheduleKey;
use records::owner_rights::OwnerRights;
use records::ownership::{Actor, Owned as _};
use records::record::Schedule;
use records::schedules::{
    self, BackfillRequest, MAX_SCHEDULES, ScheduleChange, ScheduleChanged, Selection, TriggerRequest,
    change_scope, check_name, pinned_runs, preview,
};
use records::{Rejection, Scope};
use rest_types::{ErrorResponse, ScheduleRequest};
use utoipa::ToSchema;

use crate::admission::dry_run::{DryRun, DryRunParameters};
use crate::admission::scheduled::{Capacity, step};
use crate::admission::script::set_statements;
use crate::admission::sharing::check_owner_rights;
use crate::admission::start_state::{Directories, StateReader, start_path};
use crate::admission::template::{JarParameters, SentJar, read_body, run_template};
use crate::admission::warnings::warnings_of;
use crate::error::{ApiError, bad_request};
use crate::params::{QueryParameters as _, above_zero, actor_of, flag_of, parameters_of};
use crate::services::created::with_created;
use crate::services::schedules::{no_schedule, range_of, read};
use crate::services::teams::hand_over_files;
use crate::services::{jar_packages, scripts};
use crate::state::AppState;
use crate::state::capacity::Caller;

/// A schedule with an attached JAR, which is the only file part and can have any field name.
#[derive(ToSchema)]
#[expect(dead_code, reason = "the form is parsed as a stream")]
struct ScheduleForm {
    /// The JAR to run.
    #[schema(value_type = String, format = Binary, content_media_type = "application/java-archive")]
    jarfile: Vec<u8>,
    /// The schedule, as JSON.
    request: ScheduleRequest,
}

/// Creates a schedule, or changes it.
///
/// An equal request changes nothing. Runs that are active keep their JAR and settings, but one that no node can start is replaced.
#[utoipa::path(put, path = "/schedules/{name}", tag = "schedules", operation_id = "schedule_apply",
    params(("name" = String, Path, description = "1 to 40 letters, digits, dots, dashes and underscores"),
        JarParameters,
        DryRunParameters),
    request_body(content((ScheduleRequest = "application/json"), (ScheduleForm = "multipart/form-data"))),
    responses((status = 200, description = "What has changed", body = ScheduleChanged),
        (status = 404, description = "The JAR or a package does not exist", body = ErrorResponse),
        (status = 409, description = "The cluster has its limit of schedules, or the due times would change during a backfill", body = ErrorResponse)))]
pub(crate) async fn apply(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let _permit = app.submission_permit(Caller::of(&request)).await?;
    let (query, actor) = (
        parameters_of(&request, &[DryRunParameters::NAMES, JarParameters::NAMES].concat())?,
        actor_of(&request),
    );
    let JarParameters { digests } = JarParameters::among(&query)?;
    let (policy, run, jar) =
        read_body(&app, request, "schedule", digests.as_deref()).await.map_err(RestError::in_own_words)?;
    let (known, mut warnings) = (read(&app, &name).await?, warnings_of(&app, &run.0, &run.1, jar.as_ref()));
    warnings.extend(set_statements(jar.as_ref()).await?.warnings(run.1.is_application()));
    if known.is_none() {
        app.queue.quota.check(&*app.kv).await?;
        let (_, count) = app.view_and_count(Scope::default(), KeyRange::prefix(ScheduleKey::PREFIX)).await?;
        if count >= MAX_SCHEDULES as i64 {
            let text = format!("the cluster has its limit of {MAX_SCHEDULES} schedules: delete one");
            return Err(Rejection::wrong_state(text).into());
        }
    }
    let visible = known.as_ref().filter(|record| actor.audience().shows(*record));
    let pinned = visible.map(|record| pinned_runs(&name, record));
    let dry_run = DryRun::of(&query)?;
    let to_upload = dry_run.as_ref().map_or(&[][..], |dry_run| &dry_run.to_upload);
    let stub_of = dry_run.as_ref().and_then(|dry_run| dry_run.stub_of.as_ref());
    let sent = SentJar { attached: jar.as_ref(), digests: digests.as_deref(), stub_of };
    let (template, is_new_jar) = run_template(&app, run, sent, pinned, to_upload, &actor).await?;
    let mut request = request_of(name, ScheduleChange::Apply(policy, Box::new(template)), &query, actor);
    let view = app.fresh(change_scope(&request, known.as_ref())).await?;
    let mut changed = preview(&view, &request)?;
    check_owner_rights(&app, &OwnerRights::of_schedule(&schedules::record_after(&view, &request)?)).await?;
    request.readable_state = readable_state(&app, &request, known.as_ref(), &changed).await?;
    // If the change then fails, the package reconciler removes the package, because nothing pins it.
    if is_new_jar
        && dry_run.as_ref().is_none_or(|dry_run| dry_run.plans)
        && let (ScheduleChange::Apply(_, run), Some(file)) = (&mut request.change, &jar)
    {
        run.spec.program =
            jar_packages::create_from_jar(&app, "private", file, &request.actor).await?.package;
    }
    if let (Some(dry_run), ScheduleChange::Apply(policy, run)) = (&dry_run, &request.change) {
        let (old, new) = (known.as_ref().map(|record| &record.run.spec), (&run.spec, jar.as_ref()));
        changed.warnings.extend(scripts::add_diff(&app, &mut changed.differences, old, new).await);
        let trial =
            schedules::trial(&request.name, (policy, run), &request.actor, &DryRun::tick(&app).await?)?;
        let findings =
            Box::pin(dry_run.examine(&app, (&request.name, &request.id), trial, has_other_run(&changed)))
                .await?;
        changed.warnings.extend(findings.warnings);
        changed.obstacles = findings.obstacles;
        changed.check = findings.check;
    } else {
        request.now_ms = now_ms();
        changed = commit(&app, &request, known.as_ref()).await?;
        // The change is stored, so a failure to look ahead must not fail the request.
        if has_other_run(&changed) {
            changed.warnings.extend(Box::pin(obstacles(&app, &request)).await.unwrap_or_default());
        }
    }
    changed.warnings.extend(warnings);
    Ok(respond::ok(&changed))
}

/// Returns what would keep the run of an apply from starting on this cluster.
async fn obstacles(app: &AppState, request: &schedules::ScheduleRequest) -> Result<Vec<String>, ApiError> {
    let ScheduleChange::Apply(policy, run) = &request.change else { return Ok(Vec::new()) };
    let trial = schedules::trial(&request.name, (policy, run), &request.actor, &DryRun::tick(app).await?)?;
    let obstacles = trial.obstacles(&app.fresh(trial.scope()).await?)?;
    Ok(obstacles.iter().map(|cause| format!("its next job could not start: {cause}")).collect())
}

fn has_other_run(changed: &ScheduleChanged) -> bool {
    changed.differences.iter().any(|difference| difference.field.starts_with("run."))
}

/// Checks the state that the run of an apply starts from. Returns `None` if the schedule keeps its run and its right.
async fn readable_state(
    app: &AppState,
    request: &schedules::ScheduleRequest,
    known: Option<&Schedule>,
    changed: &ScheduleChanged,
) -> Result<Option<Directories>, ApiError> {
    let ScheduleChange::Apply(_, run) = &request.change else { return Ok(None) };
    if !has_other_run(changed) && known.is_some_and(|known| !known.readable_state.is_empty()) {
        return Ok(None);
    }
    let Some(path) = start_path(run.spec.savepoint_path.as_deref(), &run.spec.configuration) else {
        return Ok(Some(Directories::new()));
    };
    let mut reader = StateReader::new(app, &request.actor, &run.options, &run.spec.configuration);
    if let Some(known) = known {
        reader.owner = known.owned_by();
        reader.granted = known.readable_state.clone();
    }
    reader.check_scheduled(path).await.map(Some)
}

/// Pauses, resumes, triggers or backfills a schedule, or dismisses its failed due times.
///
/// The response comes once the request is stored. A triggered run exists by then, unless it has to wait.
#[utoipa::path(post, path = "/schedules/{name}/{action}", tag = "schedules", operation_id = "schedule_action",
    params(("name" = String, Path, description = "The schedule's name"),
        ("action" = String, Path, description = "`pause`, `resume`, `trigger`, `backfill` or `dismiss`"),
        ("request-id" = Option<String>, Query, description = "An idempotency key of 1 to 64 visible ASCII characters. A retry with it triggers no second run"),
        ("at" = Option<String>, Query, description = "For `trigger`, the run's due time, as an RFC 3339 time or a date that has one due time. The default is the present"),
        ("from" = Option<String>, Query, description = "For `backfill` and `dismiss`, the first date or RFC 3339 time"),
        ("to" = Option<String>, Query, description = "For `backfill` and `dismiss`, the last date or RFC 3339 time, which is included"),
        ("rerun" = Option<bool>, Query, description = "For `trigger` and `backfill`, also run a due time that has succeeded, or may have"),
        ("failed" = Option<bool>, Query, description = "For `backfill`, run only the failed due times. The range is then optional"),
        ("max-active" = Option<u32>, Query, description = "For `backfill`, how many of its runs may be active at once, up to 40. The default is 10 under the overlap rule `allow`, and otherwise 1"),
        ("all" = Option<bool>, Query, description = "For `dismiss`, in place of a range")),
    responses((status = 200, description = "The request is stored", body = ScheduleChanged),
        (status = 404, description = "There is no such schedule or action", body = ErrorResponse),
        (status = 409, description = "The overlap rule forbids the run, a backfill is in progress, or a due time needs `rerun`", body = ErrorResponse)))]
pub(crate) async fn act(
    State(app): State<AppState>,
    Path((name, action)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let (change, query) = action_of(&action, &request)?;
    if !matches!(change, ScheduleChange::Pause | ScheduleChange::Dismiss(_)) {
        app.check_submit_enabled()?;
    }
    let request = request_of(name, change, &query, actor_of(&request));
    let known = read(&app, &request.name).await?;
    let changed = commit(&app, &request, known.as_ref()).await?;
    // The request is stored, so the reconciler admits the run if this fails.
    if changed.trigger_id.is_some()
        && let Err(error) = step_now(&app, &request.name).await
    {
        tracing::warn!(schedule = request.name, %error, "failed to admit a triggered run; the reconciler will retry");
    }
    let response = respond::ok(&changed);
    Ok(match &changed.trigger_id {
        Some(trigger) => with_created(response, format!("run {trigger}")),
        None => response,
    })
}

fn action_of(action: &str, request: &Request) -> Result<(ScheduleChange, Query), ApiError> {
    let parameters = |own: &[&str]| parameters_of(request, &[&["request-id"], own].concat());
    let range = |query: &Query| range_of(|name| query.get(name).map(Into::into));
    Ok(match action {
        "pause" => (ScheduleChange::Pause, parameters(&[])?),
        "resume" => (ScheduleChange::Resume, parameters(&[])?),
        "trigger" => {
            let query = parameters(&["at", "rerun"])?;
            let asked =
                TriggerRequest { at: query.get("at").map(Into::into), rerun: flag_of(&query, "rerun")? };
            (ScheduleChange::Trigger(asked), query)
        }
        "backfill" => {
            let query = parameters(&["from", "to", "failed", "rerun", "max-active"])?;
            let selection = match (flag_of(&query, "failed")?, flag_of(&query, "rerun")?) {
                (false, false) => Selection::Gaps,
                (true, false) => Selection::Failed,
                (false, true) => Selection::All,
                (true, true) => return Err(bad_request("failed and rerun exclude each other").into()),
            };
            let (range, max_active) = (range(&query)?, above_zero(&query, "max-active")?);
            (ScheduleChange::Backfill(BackfillRequest { range, selection, max_active }), query)
        }
        "dismiss" => {
            let query = parameters(&["from", "to", "all"])?;
            let range = range(&query)?;
            // An empty value comes from an unset variable, and must not mean all.
            if range.is_some() == (flag_of(&query, "all")? && query.get("all") != Some("")) {
                return Err(bad_request("a dismissal needs either from and to, or all=true").into());
            }
            (ScheduleChange::Dismiss(range), query)
        }
        _ => {
            return Err(
                Rejection::not_found("the actions are pause, resume, trigger, backfill and dismiss").into()
            );
        }
    })
}

async fn step_now(app: &AppState, name: &str) -> Result<(), ApiError> {
    let Some(record) = read(app, name).await? else { return Ok(()) };
    step(app, &ScheduleKey { name: name.into() }, &record, &Capacity::read(app).await?).await.map(drop)
}

/// Deletes a schedule, also if its record is damaged.
///
/// Its active runs go on, and the records of its runs stay. A new schedule of its name continues its record of due times, until
/// `run.token-retention` has passed.
#[utoipa::path(delete, path = "/schedules/{name}", tag = "schedules", operation_id = "schedule_delete",
    params(("name" = String, Path, description = "The schedule's name")),
    responses((status = 200, description = "The schedule is deleted", body = ScheduleChanged),
        (status = 404, description = "There is no such schedule", body = ErrorResponse)))]
pub(crate) async fn delete(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &[])?;
    check_name(&name)?;
    let (key, actor) = (ScheduleKey::new(&name), actor_of(&request));
    let view = app.fresh(Scope::default().and_key(&key)).await?;
    view.created_at(&key)?.ok_or_else(|| no_schedule(&name))?;
    let mut request = request_of(name, ScheduleChange::Delete, &query, actor);
    request.retention = app.retentions.token.lease(&*app.kv).await?;
    Ok(respond::ok(&commit(&app, &request, view.readable(&key)?.as_deref()).await?))
}

fn request_of(
    name: String,
    change: ScheduleChange,
    query: &Query,
    actor: Actor,
) -> schedules::ScheduleRequest {
    // With an id, the planner recognizes its own write after a lost response.
    let id = query.get("request-id").map_or_else(|| format!("{:016x}", rand::random::<u64>()), Into::into);
    schedules::ScheduleRequest::new(name, change, id, actor, now_ms())
}

/// Stores a change. `known` is the schedule's record as it was just read.
async fn commit(
    app: &AppState,
    request: &schedules::ScheduleRequest,
    known: Option<&Schedule>,
) -> Result<ScheduleChanged, ApiError> {
    match (&request.change, known) {
        (ScheduleChange::Trigger(_) | ScheduleChange::Backfill(..) | ScheduleChange::Resume, Some(known)) => {
            check_owner_rights(app, &OwnerRights::of_schedule(known)).await?;
        }
        (ScheduleChange::Apply(_, run), Some(known)) => {
            Box::pin(hand_over_files(app, run, known, &request.actor)).await?
        }
        _ => {}
    }
    let status_route = format!("GET /schedules/{}", request.name);
    app.commit_only_write(&change_scope(request, known), &status_route, |view| {
        schedules::change(view, request)
    })
    .await
}
