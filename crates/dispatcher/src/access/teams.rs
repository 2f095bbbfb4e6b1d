//! Applies the teams to a request: the user's roles in them, whether the object in the path is private, and which team
//! gets what the request creates. Handlers filter lists themselves, with [`AppState::visible_to`].

use axum::extract::{FromRequestParts as _, RawPathParams};
use flink_rest::query::Query;
use flink_rest::{RestError, upload};
use http::StatusCode;
use http::request::Parts;
use records::audience::Audience;
use records::keys::{
    DeploymentKey, FlinkJobKey, JarKey, JobKey, NameKey, RunKey, RunTokenKey, ScheduleKey, SecretKey,
    TeamKey, UnitKey,
};
use records::ownership::{Actor, Owned as _, OwnedKey, TeamRights, describe_owner, team_owner};
use records::packages::is_content_named;
use records::record::UserRole;
use records::teams::{self, Teams};
use records::{Scope, TriggerId, UnitId};
use rest_model::TEAM_HEADER;

use super::caller::Caller;
use super::policy::{self, Object};
use super::route_of;
use crate::error::{ApiError, bad_request, no_session_cluster};
use crate::params::{job_id_in_path, path_parameter};
use crate::state::{AppState, Freshness};

fn forbidden(text: String) -> ApiError {
    RestError::new(StatusCode::FORBIDDEN, text).into()
}

/// Returns the caller as an actor with their rights in the teams.
pub(super) async fn actor_of(app: &AppState, caller: &Caller, head: &Parts) -> Result<Actor, ApiError> {
    let (actor, route) = (caller.actor(), route_of(head).unwrap_or_default());
    let Some(role) = caller.user_role() else { return Ok(actor) };
    // A provider may let its users choose their names.
    if route.starts_with("/metrics") && !caller.is_session && app.options.metrics_users.contains(&caller.name)
    {
        return Ok(actor);
    }
    let teams = match app.cached_teams() {
        Some(teams) => teams,
        // A dispatcher that has never reached the store must still report that.
        None if route == "/metrics" => {
            return Ok(actor.with_rights(TeamRights { audience: Audience::NoTeam, ..TeamRights::default() }));
        }
        None if role == UserRole::Admin && !policy::creates(&head.method, route) => return Ok(actor),
        None => {
            let freshness =
                Query::parse(head.uri.query()).map_or(Freshness::Linearizable, |it| Freshness::of(&it));
            app.teams(freshness).await?
        }
    };
    Ok(actor.with_rights(teams.rights_of(&caller.name, &caller.groups, role)))
}

/// A malformed path names no object, and gets its error from the handler.
async fn parameters(head: &mut Parts) -> Option<RawPathParams> {
    RawPathParams::from_request_parts(head, &()).await.ok()
}

/// Fails with 403 if the path names an object of a private team that the actor is not in.
pub(super) async fn check_visible(app: &AppState, actor: &Actor, head: &mut Parts) -> Result<(), ApiError> {
    let audience = actor.audience();
    let object = route_of(head).and_then(policy::object_of).filter(|_| audience.is_limited());
    let (Some(object), Some(parameters)) = (object, parameters(head).await) else { return Ok(()) };
    let parameter = |name: &str| path_parameter(&parameters, name);
    let (name, check) = (parameter("name").to_owned(), Visibility { app, audience: &audience });
    match object {
        Object::Job => {
            let Ok(job) = job_id_in_path(parameter("jobid")) else { return Ok(()) };
            if !check.of(JobKey::new(&job)).await? {
                check.of(FlinkJobKey { job }).await?;
            }
        }
        Object::Run => {
            let text = [parameter("triggerid"), parameter("trigger")].concat();
            let Ok(trigger) = text.parse::<TriggerId>() else { return Ok(()) };
            if !check.of(RunKey::new(&trigger)).await? {
                check.of(RunTokenKey { trigger }).await?;
            }
        }
        Object::Package | Object::NewPackage => {
            let Ok(unit) = UnitId::new(&name, parameter("version")) else { return Ok(()) };
            check.of(UnitKey { unit }).await?;
        }
        Object::Jar => drop(check.of(JarKey { jar: upload::jar_id(parameter("jarid")).to_owned() }).await?),
        Object::Secret => drop(check.of(SecretKey { name }).await?),
        Object::Deployment => drop(check.of(DeploymentKey { name }).await?),
        Object::Schedule => drop(check.of(ScheduleKey { name }).await?),
        Object::Team => {}
    }
    Ok(())
}

struct Visibility<'a> {
    app: &'a AppState,
    audience: &'a Audience,
}

impl Visibility<'_> {
    /// Fails if the record is hidden, and otherwise returns whether it exists.
    async fn of<K: OwnedKey + Send + Sync>(&self, key: K) -> Result<bool, ApiError> {
        let (text, mut view) = (key.encode(), self.app.mirror.views().borrow().clone());
        // The watch cache may not have a new record yet.
        if view.snapshot().get(text.as_bytes()).is_none() {
            view = self.app.fresh(Scope::default().and_key(&key)).await?;
        }
        match view.snapshot().get(text.as_bytes()) {
            Some(kv) if self.audience.hides_value(kv) => Err(forbidden(format!(
                "{} belongs to a private team: using it requires the role viewer in that team",
                key.describe()
            ))),
            found => Ok(found.is_some()),
        }
    }
}

/// Returns the actor of a request that creates something, working for the team that the request names. An object that
/// exists keeps its owner.
pub(super) async fn choose(app: &AppState, actor: Actor, head: &mut Parts) -> Result<Actor, ApiError> {
    let named = head
        .headers
        .get(TEAM_HEADER)
        .map(|value| String::from_utf8_lossy(value.as_bytes()).trim().to_owned());
    let named = named.filter(|name| !name.is_empty());
    let mut all = app.teams(Freshness::Linearizable).await?;
    if let Some(name) = named.as_ref().filter(|name| all.get(name).is_none()) {
        teams::check_name(name)?;
        // A team that another dispatcher has just created has no members yet, so only an admin gets past this.
        all = Teams::of(&app.fresh(Scope::default().and_all::<TeamKey>()).await?)?.into();
        all.get(name).ok_or_else(|| bad_request(teams::missing(name).text))?;
    }
    let existing = if all.is_empty() { None } else { existing(app, head).await? };
    let team = match (existing, named) {
        (None, named) => named,
        (Some(found), Some(named)) if found.team.as_ref() != Some(&named) => {
            let owner = found.owner.map_or_else(|| "no team".to_owned(), |owner| describe_owner(&owner));
            let text = format!(
                "{} belongs to {owner}, not to team {named}: name its own team or none, or move it with metactl team transfer",
                found.name
            );
            return Err(RestError::new(StatusCode::CONFLICT, text).into());
        }
        // The client may have uploaded the object's packages for its user, where everyone reads them.
        (Some(Existing { name, team: Some(team), .. }), None)
            if all.get(&team).is_some_and(|it| it.private) =>
        {
            return Err(bad_request(format!(
                "{name} belongs to the private team {team}: pass --team {team}"
            ))
            .into());
        }
        (Some(found), _) => found.team,
    };
    if !actor.may_change(team.as_deref().map(team_owner).as_deref().or(actor.name())) {
        let own: Vec<_> =
            actor.teams().filter(|(_, role)| *role >= UserRole::Submitter).map(|(name, _)| name).collect();
        return Err(forbidden(match team {
            Some(team) => format!("working for team {team} requires the role submitter in it"),
            None => format!(
                "working outside a team requires the role submitter: pass --team with one of {}",
                own.join(", ")
            ),
        }));
    }
    let actor = actor.for_team(team.as_deref());
    if actor.works_in_private()
        && policy::uses_session_cluster(&head.method, route_of(head).unwrap_or_default())
    {
        return Err(no_session_cluster().into());
    }
    Ok(actor)
}

/// The object that a `PUT` replaces or adds to.
struct Existing {
    name: String,
    owner: Option<String>,
    team: Option<String>,
}

async fn existing(app: &AppState, head: &mut Parts) -> Result<Option<Existing>, ApiError> {
    let object = route_of(head).and_then(policy::object_of);
    let (Some(object), Some(parameters)) = (object, parameters(head).await) else { return Ok(None) };
    let name = path_parameter(&parameters, "name").to_owned();
    match object {
        Object::Deployment => read(app, DeploymentKey { name }).await,
        Object::Schedule => read(app, ScheduleKey { name }).await,
        Object::Secret => read(app, SecretKey { name }).await,
        Object::Package => {
            // Anyone may repeat the create of a package that exists.
            let unit = UnitId::new(&name, path_parameter(&parameters, "version"))?;
            if is_content_named(&unit) || read(app, UnitKey { unit }).await?.is_some() {
                return Ok(None);
            }
            read(app, NameKey::of(&name)).await
        }
        _ => Ok(None),
    }
}

async fn read<K: OwnedKey + Send + Sync>(app: &AppState, key: K) -> Result<Option<Existing>, ApiError> {
    let record = app.fresh(Scope::default().and_key(&key)).await?.readable(&key)?;
    Ok(record.map(|record| Existing {
        name: key.describe(),
        owner: record.value.owned_by().map(Into::into),
        team: record.value.team().map(Into::into),
    }))
}
