//! Handles `GET /whoami`, which reports how access control identified the caller.

use axum::extract::Request;
use axum::response::Response;
use flink_api::respond;
use rest_types::WhoAmI;

use crate::access::User;
use crate::error::ApiError;
use crate::params::{actor_of, parameters_of};

/// Shows the caller's user name, role, teams and kind of credential.
#[utoipa::path(get, path = "/whoami", tag = "about", operation_id = "whoami",
    responses((status = 200, description = "The caller", body = WhoAmI)))]
pub(crate) async fn whoami(request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let Some(user) = request.extensions().get::<User>() else { return Ok(respond::ok(&WhoAmI::default())) };
    let credential = match (&user.session, user.has_token) {
        (Some(_), _) => "session",
        (None, true) => "token",
        (None, false) => "certificate",
    };
    Ok(respond::ok(&WhoAmI {
        user: Some(user.name.clone()),
        role: Some(user.role.as_str().to_owned()),
        credential: Some(credential.to_owned()),
        expires_at: user.expires_at_ms,
        teams: actor_of(&request).teams().map(|(team, role)| (team.to_owned(), role)).collect(),
    }))
}
