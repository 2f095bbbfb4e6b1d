//! Shows and changes the identity provider and the rules for CI systems.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::respond;
use http::StatusCode;
use kv_client::TypedKey;
use records::keys::LoginRuleKey;
use records::logins::{self, provider_key};
use records::record::{ProviderSettings, RuleSettings};
use records::{Rejection, Scope, TxnBuilder, inheritance, rights, users};
use rest_types::{ErrorResponse, SsoSettings};

use super::MAX_BODY_BYTES;
use super::sessions::{delete_ended, end_all};
use crate::admission::warnings::with_warnings;
use crate::api::teams::check_secured;
use crate::body::typed_body;
use crate::error::{ApiError, bad_request};
use crate::oidc::{Issuer, IssuerAddress};
use crate::params::{QueryParameters as _, actor_of, parameters_of, query_parameters};
use crate::services::logins::{client_of, people, provider};
use crate::state::AppState;
use crate::state::reader::ScanReader;

/// Fails with 400 for an invalid address, and with 502 unless the issuer responds.
async fn check_issuer(address: IssuerAddress) -> Result<(), ApiError> {
    Ok(Issuer::new(&address).map_err(|error| bad_request(error.to_string()))?.check().await?)
}

async fn check_exists<K: TypedKey + Sync>(app: &AppState, key: &K, missing: String) -> Result<(), ApiError> {
    app.fresh(Scope::default().and_key(key)).await?.created_at(key)?.ok_or(Rejection::not_found(missing))?;
    Ok(())
}

/// Shows the identity provider and the rules for CI systems.
#[utoipa::path(get, path = "/sso", tag = "sso", operation_id = "sso_show",
    responses((status = 200, description = "The settings", body = SsoSettings)))]
pub(crate) async fn show(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let view = app.fresh(logins::scope()).await?;
    let provider = view.get(&provider_key())?.map(|stored| stored.value.settings.known);
    let rules = view
        .all::<LoginRuleKey>()?
        .into_iter()
        .map(|(key, rule)| (key.user, rule.value.settings.known))
        .collect();
    Ok(respond::ok(&SsoSettings { provider, rules }))
}

/// Sets the OpenID Connect provider that people sign in with.
///
/// The dispatcher first reads the provider's discovery document and keys. The roles apply to all sessions within a second.
/// Another issuer, client, user claim or groups claim ends the sessions of people.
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
    logins::check_provider(&app.fresh(logins::scope()).await?, &settings)?;
    check_secured(&actor, "single sign-on")?;
    check_issuer((&settings).into()).await?;
    client_of(&app, settings.clone()).await?;
    let mut warnings = Vec::from_iter(logins::provider_mistake(&settings));
    let before = provider(&app).await.ok().flatten();
    if before
        .as_ref()
        .is_some_and(|before| before.issuer == settings.issuer && before.client_id != settings.client_id)
    {
        warnings.push(format!(
            "a provider such as Entra ID gives each person another subject for another client: if people can no longer sign in, \
             run metactl sso forget --issuer {}",
            settings.issuer
        ));
    }
    if before.is_none_or(|before| before.issuer != settings.issuer) {
        let mut issuers = people(&app).await?.people.into_iter().filter_map(|person| person.issuer);
        warnings
            .extend(issuers.find(|issuer| *issuer != settings.issuer).as_deref().map(rights::other_issuer));
    }
    delete_ended(&app).await?;
    app.commit(&logins::scope(), "GET /sso", |view| logins::set_provider(view, &settings)).await?;
    Ok(with_warnings(respond::empty(StatusCode::OK), &warnings))
}

/// Removes the provider, and so ends the sessions of all people.
#[utoipa::path(delete, path = "/sso/provider", tag = "sso", operation_id = "sso_provider_delete",
    responses((status = 200, description = "The provider is removed", body = Object),
        (status = 404, description = "There is no provider", body = ErrorResponse)))]
pub(crate) async fn delete_provider(
    State(app): State<AppState>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    check_exists(&app, &provider_key(), "the cluster has no identity provider".to_owned()).await?;
    app.commit(&logins::scope(), "GET /sso", |_| Ok(TxnBuilder::new().delete(&provider_key()).returning(())))
        .await?;
    Ok(respond::empty(StatusCode::OK))
}

query_parameters! {
    /// The query parameters of a new rule.
    struct RuleParameters {
        /// Give the pipeline the objects and the rights that a former user of this name has left
        "inherit" => inherit: bool,
    }
}

/// Lets a CI system exchange its signed tokens for sessions of a user.
#[utoipa::path(put, path = "/sso/rules/{user}", tag = "sso", operation_id = "sso_rule_put", request_body = RuleSettings,
    params(("user" = String, Path, description = "The user that the pipeline logs in as"), RuleParameters),
    responses((status = 200, description = "The rule is set", body = Object),
        (status = 409, description = "The cluster is not secured or has its limit of rules, or a person or a former user has the name", body = ErrorResponse),
        (status = 502, description = "The issuer cannot be reached", body = ErrorResponse)))]
pub(crate) async fn put_rule(
    State(app): State<AppState>,
    Path(user): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let parameters = RuleParameters::of(&request)?;
    let actor = actor_of(&request);
    let settings: RuleSettings = typed_body(request, MAX_BODY_BYTES).await?;
    logins::check_rule(&app.fresh(logins::scope()).await?, &user, &settings)?;
    check_secured(&actor, "single sign-on")?;
    check_issuer((&settings).into()).await?;
    if parameters.inherit != Some(true) {
        Box::pin(inheritance::check(&ScanReader::new(&app), &user, now_ms())).await?;
    }
    delete_ended(&app).await?;
    let scope = logins::scope().and_key(&users::key(&user));
    app.commit(&scope, "GET /sso", |view| logins::set_rule(view, &user, &settings)).await?;
    Ok(with_warnings(respond::empty(StatusCode::OK), logins::rule_mistake(&settings).as_slice()))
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
    check_exists(&app, &LoginRuleKey::new(&user), format!("user {user} has no rule")).await?;
    app.commit(&logins::rights_scope([&user]), "GET /sso", |view| logins::delete_rule(view, &user)).await?;
    end_all(&app, &user).await?;
    Ok(respond::empty(StatusCode::OK))
}
