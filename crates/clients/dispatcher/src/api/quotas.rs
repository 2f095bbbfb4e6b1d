//! Handles `/quotas`, which lists, sets and deletes the caps on users' runs.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::respond;
use flink_api::spelling::unknown_name;
use http::StatusCode;
use records::keys::QuotaKey;
use records::record::Caps;
use records::{Rejection, quotas};
use rest_types::{ErrorResponse, Quotas};
use serde_json::{Map, Value};

use crate::body::json_body;
use crate::error::{ApiError, bad_request};
use crate::params::parameters_of;
use crate::services::{sharing, teams};
use crate::state::AppState;

const FIELDS: [&str; 3] = ["cpus", "memory", "waiting"];

/// Lists the quotas, and what counts against them.
#[utoipa::path(get, path = "/quotas", tag = "quotas", operation_id = "quota_list",
    responses((status = 200, description = "The quotas", body = Quotas)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    parameters_of(&request, &[])?;
    Ok(respond::ok(&sharing::quotas(&app).await?))
}

/// Replaces the quota of a user or a team.
///
/// Running jobs continue, even above the new caps. A quota without caps exempts its user from the default one.
#[utoipa::path(put, path = "/quotas/{user}", tag = "quotas", operation_id = "quota_set", request_body = Caps,
    params(("user" = String, Path, description = "The user, `team:NAME`, or `*` for every user without a quota")),
    responses((status = 200, description = "The quota is set", body = Object)))]
pub(crate) async fn set(
    State(app): State<AppState>,
    Path(user): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let invalid = |error: serde_json::Error| bad_request(format!("the body is not a quota: {error}"));
    let fields: Map<String, Value> = serde_json::from_slice(&json_body(request).await?).map_err(invalid)?;
    if let Some(name) = fields.keys().find(|name| !FIELDS.contains(&name.as_str())) {
        return Err(bad_request(unknown_name("field", name, &FIELDS)).into());
    }
    let caps: Caps = serde_json::from_value(fields.into()).map_err(invalid)?;
    if caps.waiting == Some(0) {
        return Err(
            bad_request("waiting: expected at least 1, because every run waits until it starts").into()
        );
    }
    if app.fresh(quotas::scope(&user)).await?.created_at(&QuotaKey::new(&user))?.is_none() {
        teams::check_spelling(&app, vec![&user]).await?;
    }
    app.commit(&quotas::scope(&user), "GET /quotas", |view| quotas::set(view, &user, caps)).await?;
    Ok(respond::empty(StatusCode::OK))
}

/// Deletes the quota of a user or a team, so that the default one applies.
#[utoipa::path(delete, path = "/quotas/{user}", tag = "quotas", operation_id = "quota_delete",
    params(("user" = String, Path, description = "The user, `team:NAME`, or `*` for the default quota")),
    responses((status = 200, description = "The quota is deleted", body = Object),
        (status = 404, description = "The user has no quota", body = ErrorResponse)))]
pub(crate) async fn delete(
    State(app): State<AppState>,
    Path(user): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let scope = quotas::scope(&user);
    if app.fresh(scope.clone()).await?.created_at(&QuotaKey::new(&user))?.is_none() {
        return Err(Rejection::not_found(format!("{} does not exist", quotas::describe(&user))).into());
    }
    app.commit(&scope, "GET /quotas", |view| quotas::delete(view, &user)).await?;
    Ok(respond::empty(StatusCode::OK))
}
