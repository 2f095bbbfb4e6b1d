//! Lists and ends sessions.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::respond;
use http::StatusCode;
use records::keys::TeamKey;
use records::teams::Teams;
use records::tokens::check_user_name;
use records::{Rejection, logins};
use rest_types::{ErrorResponse, SessionRow, Sessions};

use crate::access::User;
use crate::error::{ApiError, bad_request, of_failure};
use crate::params::parameters_of;
use crate::services::logins::{end, end_each};
use crate::state::AppState;

/// The rights of a session depend on two records of its user, and a transaction reads at most 128.
const SESSIONS_PER_READ: usize = 60;

/// Ends all sessions of a user.
pub(super) async fn end_all(app: &AppState, user: &str) -> Result<(), ApiError> {
    loop {
        let done = app.commit_plan(&logins::sessions_scope(), |view| logins::end_sessions(view, user)).await;
        if !done.map_err(|failure| of_failure(failure, "GET /sso/sessions"))?.wrote {
            return Ok(());
        }
    }
}

/// Deletes the sessions that the current settings have ended. Call it before a change, which could otherwise revive them.
pub(super) async fn delete_ended(app: &AppState) -> Result<(), ApiError> {
    let now = now_ms();
    let mut sessions = logins::sessions(&app.fresh(logins::sessions_scope()).await?)?;
    // A login with a token depends only on that token.
    sessions.retain(|(_, session)| !session.is_expired(now) && session.token_id.is_none());
    for batch in sessions.chunks(SESSIONS_PER_READ) {
        let settings =
            app.fresh(logins::rights_scope(batch.iter().map(|(_, session)| &session.name))).await?;
        let is_live =
            |session| logins::rights_of(&settings, session).is_ok_and(|rights| rights.expires_at_ms > now);
        let ended: Vec<_> =
            batch.iter().filter(|(_, session)| !is_live(session)).map(|(key, _)| key).collect();
        end_each(app, &ended).await?;
    }
    Ok(())
}

/// Lists the sessions that give access, with their current roles.
#[utoipa::path(get, path = "/sso/sessions", tag = "sso", operation_id = "sso_session_list",
    responses((status = 200, description = "The sessions", body = Sessions)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let view = app.fresh(logins::sessions_scope().and_all::<TeamKey>()).await?;
    let (teams, mut list) = (Teams::of(&view)?, Sessions::default());
    let in_teams = teams.groups();
    for batch in logins::sessions(&view)?.chunks(SESSIONS_PER_READ) {
        let settings =
            app.fresh(logins::rights_scope(batch.iter().map(|(_, session)| &session.name))).await?;
        list.sessions.extend(batch.iter().filter_map(|(_, session)| {
            let rights = logins::rights_of(&settings, session)
                .ok()
                .filter(|rights| rights.expires_at_ms > now_ms())?;
            let mut row = SessionRow::from(session.value.clone());
            row.role = teams.role_of(&session.name, &rights.groups, rights.role)?;
            row.groups =
                rights.groups.into_iter().filter(|group| in_teams.contains(group.as_str())).collect();
            row.expires_at = rights.expires_at_ms;
            Some(row)
        }));
    }
    Ok(respond::ok(&list))
}

/// Ends all sessions of a user.
///
/// Every dispatcher rejects them within a second. The user can log in again unless the provider has disabled them.
#[utoipa::path(delete, path = "/sso/sessions/{user}", tag = "sso", operation_id = "sso_session_revoke",
    params(("user" = String, Path, description = "The user's name")),
    responses((status = 200, description = "The sessions have ended", body = Object),
        (status = 404, description = "The user has no session", body = ErrorResponse)))]
pub(crate) async fn revoke(
    State(app): State<AppState>,
    Path(user): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    check_user_name(&user)?;
    if logins::end_sessions(&app.fresh(logins::sessions_scope()).await?, &user)?.is_empty() {
        return Err(Rejection::not_found(format!(
            "user {user} has no session; names are case-sensitive, see metactl sso sessions"
        ))
        .into());
    }
    end_all(&app, &user).await?;
    Ok(respond::empty(StatusCode::OK))
}

/// Ends the session that the request is sent with.
#[utoipa::path(post, path = "/sso/logout", tag = "sso", operation_id = "sso_logout",
    responses((status = 200, description = "The session has ended", body = Object),
        (status = 400, description = "The credential is not a session", body = ErrorResponse)))]
pub(crate) async fn log_out(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let session = request.extensions().get::<User>().and_then(|user| user.session.clone());
    end(&app, &session.ok_or_else(|| bad_request("the request's credential is not the session of a login"))?)
        .await?;
    Ok(respond::empty(StatusCode::OK))
}
