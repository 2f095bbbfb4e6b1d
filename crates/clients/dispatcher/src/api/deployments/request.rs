//! Parses the query that the changing routes of a deployment share, and commits a change.

use client_runtime::now_ms;
use flink_api::query::Query;
use records::deployments::{
    Change, ChangeRequest, Changed, NextState, change, change_scope, record_after, state_to_check,
};
use records::keys::JobKey;
use records::owner_rights::OwnerRights;
use records::ownership::{Actor, Owned as _, is_job_recorded, job_scope};
use records::record::{Deployment, StartFrom};
use records::{JobId, Rejection, Scope};

use crate::admission::sharing::check_owner_rights;
use crate::admission::start_state::StateReader;
use crate::error::{ApiError, bad_request, no_session_cluster, not_owner};
use crate::params::{QueryParameters as _, query_parameters};
use crate::services::teams::{hand_over_files, hand_over_job};
use crate::state::{AppState, Freshness};

query_parameters! {
    /// The query parameters of a request that can create a generation.
    struct StartParameters {
        /// An idempotency key of 1 to 64 visible ASCII characters. A retry with it creates no second generation or savepoint
        "request-id" => request_id: String,
        /// Start from this savepoint or retained checkpoint, and not from the deployment's own state
        "from-savepoint" => from_savepoint: String,
        /// Start with empty state
        "without-state" => without_state: bool,
        /// Take over the Flink job with this id, which keeps running
        "adopt" => adopt: String,
    }
}

pub(super) async fn change_request(
    app: &AppState,
    name: String,
    change: Change,
    query: &Query,
    actor: Actor,
) -> Result<ChangeRequest, ApiError> {
    let StartParameters { request_id, from_savepoint, without_state, adopt } = StartParameters::among(query)?;
    let adopted = adopt.as_deref().map(str::parse::<JobId>).transpose()?;
    if let Some(job) = adopted.as_ref().filter(|_| actor.is_restricted()) {
        let view = app.fresh(job_scope(job)).await?;
        actor.check_job(&view, job).map_err(not_owner)?;
        if !is_job_recorded(&view, job)? {
            let text =
                format!("job {job} is unknown or has no recorded owner: adopting it requires the role admin");
            return Err(not_owner(Rejection::wrong_state(text)));
        }
    }
    let savepoint = from_savepoint.map(StartFrom::Savepoint);
    let empty = (without_state == Some(true)).then_some(StartFrom::Empty);
    let mut starts = savepoint.into_iter().chain(empty).chain(adopted.map(StartFrom::Adopt));
    let mut request = ChangeRequest::new(name, change, actor, rand::random(), now_ms());
    // With an id, the planner recognizes its own write after a lost response.
    request.id = Some(request_id.unwrap_or_else(|| format!("{:016x}", request.dice)));
    request.start = starts.next();
    match starts.next() {
        None => Ok(request),
        Some(_) => Err(bad_request("from-savepoint, without-state and adopt exclude each other").into()),
    }
}

/// Rejects a change whose application could not read its state, and otherwise adds the right to read it. Also rejects one
/// that needs more than the rights of the deployment's owner.
pub(super) async fn check_state(
    app: &AppState,
    request: &mut ChangeRequest,
    known: Option<&Deployment>,
) -> Result<(), ApiError> {
    check_adoption(app, request, known).await?;
    choose_directory(app, request, known).await?;
    let job = known.and_then(Deployment::job).map(JobKey::new);
    let view = app.fresh(job.iter().fold(change_scope(request, known), Scope::and_key)).await?;
    if !matches!(request.change, Change::Suspend | Change::Delete | Change::ForceDelete)
        && let Some(rights) = OwnerRights::of_deployment(&record_after(&view, request)?)
    {
        check_owner_rights(app, &rights).await?;
    }
    let Some((record, state)) = state_to_check(&view, request)? else { return Ok(()) };
    let Some(run) = record.generation(record.desired).map(|desired| &desired.run) else { return Ok(()) };
    let reader = StateReader {
        actor: matches!(state, NextState::Named(_)).then_some(&request.actor),
        owner: record.owned_by(),
        own: Some(format!("deployments/{}", record.state_name(&request.name))),
        granted: record.granted_directories(),
        ..StateReader::new(app, &request.actor, &run.options, &run.spec.configuration)
    };
    match state {
        NextState::Named(path) | NextState::Recorded(path) => {
            let directories = reader.check(&path).await?;
            request.grant = Some((path, directories));
        }
        NextState::OfSessionJob(path) => {
            let remedy = "the job on the session cluster keeps its state there; add that directory to \
                job.sandbox.read-paths, or first stop the job (metactl deployment suspend, or run stop) and have an admin \
                start the application from its savepoint";
            reader.check_visible(&path, remedy).await?;
        }
    }
    Ok(())
}

/// Returns the job that a request adopts for a team, and that team.
fn adoption<'a>(request: &'a ChangeRequest, known: Option<&'a Deployment>) -> Option<(&'a JobId, &'a str)> {
    let Some(StartFrom::Adopt(job)) = &request.start else { return None };
    Some((job, known.map_or(request.actor.team(), |record| record.team())?))
}

async fn check_adoption(
    app: &AppState,
    request: &ChangeRequest,
    known: Option<&Deployment>,
) -> Result<(), ApiError> {
    let Some((id, team)) = adoption(request, known) else { return Ok(()) };
    let is_private = app.teams(Freshness::Linearizable).await?.get(team).is_some_and(|team| team.private);
    let job = app.fresh(job_scope(id)).await?.get(&JobKey::new(id))?;
    if is_private && job.is_none_or(|job| !job.is_application()) {
        let cause = no_session_cluster().errors().concat();
        return Err(
            bad_request(format!("cannot adopt job {id}, which is not an application: {cause}")).into()
        );
    }
    Ok(())
}

/// Keeps the first application of a deployment out of the directory of a deleted one, which may have had another owner.
async fn choose_directory(
    app: &AppState,
    request: &mut ChangeRequest,
    known: Option<&Deployment>,
) -> Result<(), ApiError> {
    let Change::Apply(_, run) = &request.change else { return Ok(()) };
    if request.actor.name().is_none()
        || !run.options.is_application()
        || known.is_some_and(Deployment::has_application)
    {
        return Ok(());
    }
    let reader = StateReader::new(app, &request.actor, &run.options, &run.spec.configuration);
    request.is_directory_taken =
        reader.is_occupied(format!("deployments/{}", request.name)).await?.unwrap_or(true);
    Ok(())
}

/// Stores a change. `known` is the deployment's record as it was just read.
pub(super) async fn commit(
    app: &AppState,
    request: &ChangeRequest,
    known: Option<&Deployment>,
) -> Result<Changed, ApiError> {
    // The job moves first, so that no crash leaves a team's deployment with a job that outsiders can read.
    if let Some((job, team)) = adoption(request, known) {
        Box::pin(hand_over_job(app, job, team)).await?;
    }
    if let (Change::Apply(_, run), Some(known)) = (&request.change, known) {
        Box::pin(hand_over_files(app, run, known, &request.actor)).await?;
    }
    let status_route = format!("GET /deployments/{}", request.name);
    app.commit(&change_scope(request, known), &status_route, |view| change(view, request)).await
}
