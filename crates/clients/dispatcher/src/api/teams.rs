//! Handles `/teams`, which lists and changes teams and their members, and hands records to a team.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use http::StatusCode;
use records::ownership::{Actor, TEAM_PREFIX, describe_owner, team_owner};
use records::record::{Team, UserRole};
use records::rights::{Names, names_scope};
use records::teams::{self, Teams};
use records::tokens::check_owner_name;
use records::{Plan, Rejection, View};
use rest_types::{ErrorResponse, TeamList, Transferred};

use crate::admission::detached;
use crate::admission::warnings::with_warnings;
use crate::error::{ApiError, bad_request, not_owner, of_failure};
use crate::params::{actor_of, flag_of, parameters_of};
use crate::services::teams as service;
use crate::state::AppState;

/// Fails unless this dispatcher authenticates its users.
pub(super) fn check_secured(actor: &Actor, feature: &str) -> Result<(), RestError> {
    if actor.name().is_none() {
        let text = format!("{feature} needs a secured cluster: set security.enable");
        return Err(RestError::new(StatusCode::CONFLICT, text));
    }
    Ok(())
}

/// Commits a change, and responds once this dispatcher applies it to requests.
async fn commit(
    app: &AppState,
    planner: impl Fn(&View) -> Result<Plan<()>, Rejection> + Send + Sync,
) -> Result<Response, ApiError> {
    let done = app
        .commit_plan(&teams::scope(), planner)
        .await
        .map_err(|failure| of_failure(failure, "GET /teams"))?;
    app.mirror.view_at(done.revision).await;
    Ok(respond::empty(StatusCode::OK))
}

async fn read(app: &AppState, name: &str) -> Result<Team, ApiError> {
    teams::check_name(name)?;
    let view = app.fresh(teams::scope()).await?;
    Ok(Teams::of(&view)?.get(name).cloned().ok_or_else(|| teams::missing(name))?)
}

/// Lists the teams.
#[utoipa::path(get, path = "/teams", tag = "teams", operation_id = "team_list",
    responses((status = 200, description = "The teams", body = TeamList)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let actor = actor_of(&request);
    Ok(respond::ok(&service::list(&app, &actor).await?))
}

/// Creates a team, or changes whether it is private.
#[utoipa::path(put, path = "/teams/{team}", tag = "teams", operation_id = "team_put",
    params(("team" = String, Path, description = "1 to 40 lower-case letters, digits, dashes and underscores"),
        ("private" = Option<bool>, Query, description = "Whether only its members and admins can read what it owns. Without it, a new team is not private, and another stays as it is")),
    responses((status = 200, description = "The team exists", body = Object),
        (status = 409, description = "The cluster is not secured, or has its limit of teams", body = ErrorResponse)))]
pub(crate) async fn put(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &["private"])?;
    let private = query.get("private").map(|_| flag_of(&query, "private")).transpose()?;
    check_secured(&actor_of(&request), "a team")?;
    teams::check_name(&name)?;
    // A new team inherits nothing that is left under its name.
    if Teams::of(&app.fresh(teams::scope()).await?)?.get(&name).is_none() {
        // A team that still owns something was not deleted. Its record was lost, and this repairs it.
        if Box::pin(service::first_owned(&app, &name, false)).await?.is_none() {
            Box::pin(service::disown_history(&app, &name)).await?;
        }
        service::disallow(&app, &name).await?;
    }
    commit(&app, |view| teams::put(view, &name, private)).await
}

/// Deletes a team that owns nothing.
///
/// A later team of its name gets none of its quota, its rights to secrets, its ended runs or their state.
#[utoipa::path(delete, path = "/teams/{team}", tag = "teams", operation_id = "team_delete",
    params(("team" = String, Path, description = "The team's name")),
    responses((status = 200, description = "The team is deleted", body = Object),
        (status = 404, description = "There is no such team", body = ErrorResponse),
        (status = 409, description = "The team owns something. Ended runs count only for a private team", body = ErrorResponse)))]
pub(crate) async fn delete(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let is_private = read(&app, &name).await?.private;
    if let Some(owned) = Box::pin(service::first_owned(&app, &name, is_private)).await? {
        let text =
            format!("team {name} still owns {owned}: run metactl team transfer OTHER --from team:{name}");
        return Err(Rejection::wrong_state(text).into());
    }
    Box::pin(service::disown_history(&app, &name)).await?;
    service::disallow(&app, &name).await?;
    commit(&app, |view| teams::delete(view, &name)).await
}

/// Gives a user or a group a role in a team.
///
/// The team's admins may call it. It also applies to the sessions that exist.
#[utoipa::path(put, path = "/teams/{team}/members/{member}", tag = "teams", operation_id = "team_member_put",
    params(("team" = String, Path, description = "The team's name"),
        ("member" = String, Path, description = "A user's name, or `group:NAME` for a group of the identity provider"),
        ("role" = String, Query, description = "`viewer`, `submitter` or `admin`")),
    responses((status = 200, description = "The member has the role", body = Object),
        (status = 404, description = "There is no such team", body = ErrorResponse)))]
pub(crate) async fn put_member(
    State(app): State<AppState>,
    Path((name, member)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let role = parameters_of(&request, &["role"])?.get("role").unwrap_or_default().parse::<UserRole>();
    let role = role.map_err(|rejection| bad_request(format!("role: {rejection}")))?;
    let view = app.fresh(names_scope([&member])).await?;
    let (names, is_stored) = (Names::of(&view)?, read(&app, &name).await?.members.contains_key(&member));
    if let Some(mistake) = names.address_mistake(&member)?
        && !is_stored
    {
        return Err(bad_request(mistake).into());
    }
    let response = commit(&app, |view| teams::set_member(view, &name, &member, Some(role))).await?;
    Ok(with_warnings(response, names.member_doubt(&member)?.as_slice()))
}

/// Removes a user or a group from a team.
///
/// The team's admins may call it. It also applies to the sessions that exist.
#[utoipa::path(delete, path = "/teams/{team}/members/{member}", tag = "teams", operation_id = "team_member_delete",
    params(("team" = String, Path, description = "The team's name"),
        ("member" = String, Path, description = "A user's name, or `group:NAME`")),
    responses((status = 200, description = "The member is removed", body = Object),
        (status = 404, description = "There is no such team or member", body = ErrorResponse)))]
pub(crate) async fn delete_member(
    State(app): State<AppState>,
    Path((name, member)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    if !read(&app, &name).await?.members.contains_key(&member) {
        return Err(Rejection::not_found(format!(
            "team {name} has no member {member:?}; see metactl team list"
        ))
        .into());
    }
    commit(&app, |view| teams::set_member(view, &name, &member, None)).await
}

/// Hands everything that a user or another team owns to a team.
///
/// No job restarts. The caller must be a submitter of the team, and either that user or an admin of the other team. After
/// an interruption, send the request again.
#[utoipa::path(post, path = "/teams/{team}/transfer", tag = "teams", operation_id = "team_transfer",
    params(("team" = String, Path, description = "The team that gets the records"),
        ("from" = String, Query, description = "A user's name, or `team:NAME`")),
    responses((status = 200, description = "What was moved", body = Transferred),
        (status = 404, description = "There is no such team", body = ErrorResponse)))]
pub(crate) async fn transfer(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let from = parameters_of(&request, &["from"])?.get("from").unwrap_or_default().to_owned();
    let actor = actor_of(&request);
    check_owner_name(&from).map_err(|rejection| bad_request(format!("from: {rejection}")))?;
    if from == team_owner(&name) {
        return Err(bad_request("from: expected a user or another team").into());
    }
    let may_give = match from.strip_prefix(TEAM_PREFIX) {
        Some(team) => actor.has_team_role(team, UserRole::Admin),
        None => actor.may_change(Some(&from)) || actor.name() == Some(&from),
    };
    let missing_role = match (may_give, actor.has_team_role(&name, UserRole::Submitter)) {
        (false, _) => Some(format!("admin over what {} owns", describe_owner(&from))),
        (true, false) => Some(format!("submitter in team {name}")),
        (true, true) => None,
    };
    if let Some(role) = missing_role {
        return Err(not_owner(Rejection::wrong_state(format!("this transfer requires the role {role}"))));
    }
    service::check_exist(&app, [&team_owner(&name), &from]).await?;
    // Stopping halfway would leave the records split between both owners.
    let done = detached(async move { Box::pin(service::transfer(&app, &from, &name, &actor)).await }).await?;
    Ok(respond::ok(&done))
}
