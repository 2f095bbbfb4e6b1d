//! Shows and changes the identity provider and the rules for CI systems.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_rest::respond;
use http::StatusCode;
use meta_client::TypedKey;
use records::keys::LoginRuleKey;
use records::logins::{self, provider_key};
use records::record::{ProviderSettings, RuleSettings};
use records::{Rejection, Scope, Steps};
use rest_model::{ErrorResponse, SsoSettings};

use super::MAX_BODY_BYTES;
use super::sessions::end_all;
use crate::api::teams::check_supported;
use crate::body::typed_body;
use crate::error::{ApiError, bad_request};
use crate::oidc::Issuer;
use crate::params::{actor_of, parameters_of};
use crate::services::logins::client_of;
use crate::state::AppState;

/// Fails with 400 for an invalid address, and with 502 unless the issuer responds.
async fn check_issuer(url: &str, ca: Option<&str>) -> Result<(), ApiError> {
    Ok(Issuer::new(url, ca).map_err(|error| bad_request(error.to_string()))?.check().await?)
}

async fn delete<K: TypedKey + Sync>(app: &AppState, key: &K, missing: String) -> Result<(), ApiError> {
    let scope = Scope::default().and_key(key);
    app.fresh(scope.clone()).await?.created_at(key)?.ok_or(Rejection::not_found(missing))?;
    app.commit(&scope, "GET /sso", |_| Ok(Steps::new().delete(key).answer(()))).await
}

/// Shows the identity provider and the rules for CI systems.
#[utoipa::path(get, path = "/sso", tag = "sso", operation_id = "sso_show",
    responses((status = 200, description = "The settings", body = SsoSettings)))]
pub(crate) async fn show(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let (view, mut settings) = (app.fresh(logins::scope()).await?, SsoSettings::default());
    settings.provider = view.get(&provider_key())?.map(|stored| stored.value.settings);
    settings.rules =
        view.all::<LoginRuleKey>()?.into_iter().map(|(key, rule)| (key.user, rule.value.settings)).collect();
    Ok(respond::ok(&settings))
}

/// Sets the OpenID Connect provider that people sign in with.
///
/// The dispatcher first reads the provider's discovery document and keys. Sessions keep the role that they have.
#[utoipa::path(put, path = "/sso/provider", tag = "sso", operation_id = "sso_provider_put", request_body = ProviderSettings,
    responses((status = 200, description = "The provider is set", body = Object),
        (status = 409, description = "The cluster is not secured, or the client's secret cannot be read", body = ErrorResponse),
        (status = 502, description = "The provider cannot be reached, or has another issuer", body = ErrorResponse)))]
pub(crate) async fn put_provider(
    State(app): State<AppState>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let actor = actor_of(&request);
    let settings: ProviderSettings = typed_body(request, MAX_BODY_BYTES).await?;
    logins::check_provider(&settings)?;
    check_supported(&app, actor, "single sign-on").await?;
    check_issuer(&settings.issuer, settings.ca.as_deref()).await?;
    client_of(&app, settings.clone()).await?;
    app.commit(&logins::scope(), "GET /sso", |view| logins::set_provider(view, &settings)).await?;
    Ok(respond::empty(StatusCode::OK))
}

/// Removes the provider.
///
/// Sessions last until they expire.
#[utoipa::path(delete, path = "/sso/provider", tag = "sso", operation_id = "sso_provider_delete",
    responses((status = 200, description = "The provider is removed", body = Object),
        (status = 404, description = "There is no provider", body = ErrorResponse)))]
pub(crate) async fn delete_provider(
    State(app): State<AppState>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    delete(&app, &provider_key(), "the cluster has no identity provider".to_owned()).await?;
    Ok(respond::empty(StatusCode::OK))
}

/// Lets a CI system exchange its signed tokens for sessions of a user.
#[utoipa::path(put, path = "/sso/rules/{user}", tag = "sso", operation_id = "sso_rule_put", request_body = RuleSettings,
    params(("user" = String, Path, description = "The user that the pipeline logs in as")),
    responses((status = 200, description = "The rule is set", body = Object),
        (status = 409, description = "The cluster is not secured, or has its limit of rules", body = ErrorResponse),
        (status = 502, description = "The issuer cannot be reached", body = ErrorResponse)))]
pub(crate) async fn put_rule(
    State(app): State<AppState>,
    Path(user): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let actor = actor_of(&request);
    let settings: RuleSettings = typed_body(request, MAX_BODY_BYTES).await?;
    logins::check_rule(&user, &settings)?;
    check_supported(&app, actor, "single sign-on").await?;
    check_issuer(&settings.issuer, settings.ca.as_deref()).await?;
    app.commit(&logins::scope(), "GET /sso", |view| logins::set_rule(view, &user, &settings)).await?;
    Ok(respond::empty(StatusCode::OK))
}

/// Deletes a user's rule, and ends the user's sessions.
#[utoipa::path(delete, path = "/sso/rules/{user}", tag = "sso", operation_id = "sso_rule_delete",
    params(("user" = String, Path, description = "The rule's user")),
    responses((status = 200, description = "The rule is deleted", body = Object),
        (status = 404, description = "The user has no rule", body = ErrorResponse)))]
pub(crate) async fn delete_rule(
    State(app): State<AppState>,
    Path(user): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    records::tokens::check_user_name(&user)?;
    delete(&app, &LoginRuleKey::new(&user), format!("user {user} has no rule")).await?;
    end_all(&app, &user).await?;
    Ok(respond::empty(StatusCode::OK))
}
