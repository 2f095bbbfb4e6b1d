//! Lists the people who have signed in, and changes which account has a name.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::respond;
use http::StatusCode;
use records::tokens::check_user_name;
use records::{Rejection, logins, users};
use rest_types::{ErrorResponse, People};

use super::sessions::{delete_ended, end_all};
use crate::error::ApiError;
use crate::params::parameters_of;
use crate::services::logins::{people, spelling};
use crate::state::AppState;

/// Lists the people who have signed in, each with the account that their name is tied to.
#[utoipa::path(get, path = "/sso/people", tag = "sso", operation_id = "sso_people_list",
    responses((status = 200, description = "The people", body = People)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    Ok(respond::ok(&people(&app).await?))
}

/// Lets a person share a name, and so its objects and teams, with tokens, certificates and a pipeline.
#[utoipa::path(put, path = "/sso/people/{user}", tag = "sso", operation_id = "sso_person_link",
    params(("user" = String, Path, description = "The user's name"),
        ("subject" = Option<String>, Query, description = "The provider's id of the account that gets the name. The name is then linked only if another credential has it. Without it, the account stays, or is the next that signs in under the name")),
    responses((status = 200, description = "The name is linked", body = Object),
        (status = 409, description = "There is no provider", body = ErrorResponse)))]
pub(crate) async fn link(
    State(app): State<AppState>,
    Path(user): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &["subject"])?;
    check_user_name(&user)?;
    // A link repairs a damaged record, which has no spelling.
    let is_damaged = app.fresh(users::scope(&user)).await?.is_damaged(&users::key(&user))?;
    let user = if is_damaged { user } else { spelling(&app, &user).await? };
    delete_ended(&app).await?;
    let scope = logins::login_scope(&user).and_key(&logins::provider_key());
    app.commit(&scope, "GET /sso/people", |view| logins::link(view, &user, query.get("subject"))).await?;
    Ok(respond::empty(StatusCode::OK))
}

/// Unties a name from its account, and ends its link and its sessions.
///
/// The next account that signs in under the name gets its objects and teams.
#[utoipa::path(delete, path = "/sso/people/{user}", tag = "sso", operation_id = "sso_person_forget",
    params(("user" = String, Path, description = "The user's name")),
    responses((status = 200, description = "The account is forgotten", body = Object),
        (status = 404, description = "No person has the name", body = ErrorResponse)))]
pub(crate) async fn forget(
    State(app): State<AppState>,
    Path(user): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    check_user_name(&user)?;
    let (scope, missing) =
        (users::scope(&user), format!("no person has the name {user}; see metactl sso people"));
    let known = app.fresh(scope.clone()).await?.get(&users::key(&user))?;
    let known =
        known.filter(|known| known.person.is_some() || known.linked).ok_or(Rejection::not_found(missing))?;
    end_all(&app, known.person.as_ref().map_or(&user, |person| &person.name)).await?;
    app.commit(&scope, "GET /sso/people", |view| logins::forget(view, &user)).await?;
    Ok(respond::empty(StatusCode::OK))
}
