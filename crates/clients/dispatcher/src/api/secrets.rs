//! Handles `/secrets` and `/secret-keys`. No route returns a value.

use std::collections::BTreeSet;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::now_ms;
use flink_api::{RestError, respond};
use http::StatusCode;
use records::keys::SecretKey;
use records::owner_rights::denied_a_secret;
use records::ownership::describe_owner;
use records::secrets::{self, Cipher as _, MAX_VALUE_BYTES, PutSecret};
use records::{Rejection, Scope};
use rest_types::{ErrorCode, ErrorResponse, Reencrypted, Secrets};

use crate::api::openapi::inputs::Binary;
use crate::body::binary_body;
use crate::error::{ApiError, bad_request, unavailable, with_code};
use crate::params::{actor_of, parameters_of};
use crate::services::warning::add_warning;
use crate::services::{logins, sharing, teams};
use crate::state::AppState;
use crate::state::secret_keys::SecretKeys;

/// The maximum number of `Warning` headers. nginx rejects a response whose headers exceed 4 KiB.
const MAX_WARNINGS: usize = 8;
/// The maximum number of deployments, schedules and runs that one warning names.
const MAX_NAMED: usize = 4;

/// Lists the secrets, without their values.
#[utoipa::path(get, path = "/secrets", tag = "secrets", operation_id = "secret_list",
    responses((status = 200, description = "The secrets", body = Secrets)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    parameters_of(&request, &[])?;
    Ok(respond::ok(&sharing::secrets(&app).await?))
}

/// Creates a secret, or replaces its value.
///
/// Running attempts keep the value that they started with. `Warning` headers name the deployments, schedules and runs that
/// the new list does not allow to start again.
#[utoipa::path(put, path = "/secrets/{name}", tag = "secrets", operation_id = "secret_put",
    params(("name" = String, Path, description = "1 to 128 letters, digits, dots, dashes and underscores"),
        ("allow" = Option<String>, Query, description = "The users and the teams (`team:NAME`) who may use it besides its owner, separated by commas. Without it, the list stays")),
    request_body(content = inline(Binary), content_type = "application/octet-stream", description = "The value: 1 byte to 64 KiB"),
    responses((status = 200, description = "The secret is stored", body = Object),
        (status = 409, description = "The dispatcher has no key, or the secrets are too large together", body = ErrorResponse)))]
pub(crate) async fn put(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let (query, actor) = (parameters_of(&request, &["allow"])?, actor_of(&request));
    secrets::check_name(&name)?;
    let value = binary_body(request, MAX_VALUE_BYTES, "the value").await?;
    if value.is_empty() {
        return Err(bad_request("the value is empty").into());
    }
    let encrypted = SecretKeys::read(&app.options.secrets_key_file).encrypt(&name, &value).map_err(no_key)?;
    let users =
        |list: &str| list.split(',').map(str::trim).filter(|user| !user.is_empty()).map(Into::into).collect();
    let allowed = query.get("allow").map(users);
    let put = PutSecret { name, value: encrypted, allowed, actor, now_ms: now_ms() };
    let stored = app.fresh(secrets::scope([&put.name])).await?.readable(&SecretKey::new(&put.name))?;
    let before = stored.map(|stored| stored.value.allowed).unwrap_or_default();
    if let Some(allowed) = &put.allowed {
        teams::check_spelling(&app, allowed.difference(&before).collect()).await?;
    }
    put.check_capacity(&app.mirror.views().borrow())?;
    app.commit(&secrets::scope([&put.name]), "GET /secrets", |view| secrets::put(view, &put)).await?;
    let mut response = respond::empty(StatusCode::OK);
    let warnings = denial_warnings(&app, &put, &before).await.unwrap_or_else(|error| {
        vec![format!("failed to check who has lost the secret, so run metactl doctor: {error}")]
    });
    warnings.iter().for_each(|text| add_warning(&mut response, text));
    Ok(response)
}

/// Returns a warning for each owner who needs the stored secret and may not use it. `before` is its earlier list.
async fn denial_warnings(
    app: &AppState,
    put: &PutSecret,
    before: &BTreeSet<String>,
) -> Result<Vec<String>, ApiError> {
    let name = &put.name;
    let stored = app.fresh(secrets::scope([name])).await?;
    let Some(secret) = stored.readable(&SecretKey::new(name))? else { return Ok(Vec::new()) };
    let view = app
        .mirror
        .view_at(stored.revision())
        .await
        .ok_or_else(|| unavailable("the watch cache is behind"))?;
    let mut warnings = Vec::new();
    for (owner, objects) in denied_a_secret(&view, name, &secret)? {
        let stopped = match objects.split_at(objects.len().min(MAX_NAMED)) {
            _ if put.actor.audience().hides_owner(Some(&owner)) => {
                // The list has shown this team to the caller, but nothing has shown its jobs.
                if !before.contains(&owner) {
                    continue;
                }
                "its jobs".to_owned()
            }
            (named, []) => named.join(", "),
            (named, rest) => format!("{} and {} more", named.join(", "), rest.len()),
        };
        warnings.push(format!(
            "{} may not use secret {name}, so {stopped} cannot start again: put it with {owner} in --allow",
            describe_owner(&owner)
        ));
    }
    if warnings.len() > MAX_WARNINGS {
        let more = warnings.drain(MAX_WARNINGS - 1..).count();
        warnings.push(format!("{more} more owners may not use secret {name}: see metactl doctor"));
    }
    Ok(warnings)
}

/// Deletes a secret.
///
/// A job that refers to it waits before its next attempt.
#[utoipa::path(delete, path = "/secrets/{name}", tag = "secrets", operation_id = "secret_delete",
    params(("name" = String, Path, description = "The secret's name")),
    responses((status = 200, description = "The secret is deleted", body = Object),
        (status = 404, description = "There is no such secret", body = ErrorResponse)))]
pub(crate) async fn delete(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    secrets::check_name(&name)?;
    let (key, scope, actor) = (SecretKey::new(&name), secrets::scope([&name]), actor_of(&request));
    if app.fresh(scope.clone()).await?.created_at(&key)?.is_none() {
        return Err(Rejection::not_found(format!("there is no secret {name}")).into());
    }
    // A damaged record of the provider must not keep every secret from being deleted.
    let provider = match logins::provider(&app).await {
        Err(error) if error.is_of_its_records() => None,
        provider => provider?,
    };
    if provider.is_some_and(|provider| provider.client_secret_name.as_ref() == Some(&name)) {
        let text = format!("every login needs secret {name}: first run metactl sso connect without it");
        return Err(Rejection::wrong_state(text).into());
    }
    app.commit(&scope, "GET /secrets", |view| secrets::delete(view, &key, &actor)).await?;
    Ok(respond::empty(StatusCode::OK))
}

/// Encrypts every secret under this dispatcher's newest key.
///
/// Every dispatcher must have that key first. After an interruption, send the request again.
#[utoipa::path(post, path = "/secret-keys/reencrypt", tag = "secrets", operation_id = "secret_reencrypt",
    responses((status = 200, description = "What was changed", body = Reencrypted),
        (status = 409, description = "The dispatcher has no key", body = ErrorResponse)))]
pub(crate) async fn reencrypt(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let keys = SecretKeys::read(&app.options.secrets_key_file);
    let key_id = keys.ring().map_err(no_key)?.ids().pop().unwrap_or_default();
    let mut done = Reencrypted { key_id, ..Reencrypted::default() };
    let stored = app.fresh(Scope::default().and_all::<SecretKey>()).await?.all::<SecretKey>()?;
    for (key, secret) in stored.iter().filter(|(_, secret)| secret.value.value.key_id != done.key_id) {
        let old = &secret.value.value;
        let Ok(new) = keys.decrypt(&key.name, old).and_then(|value| keys.encrypt(&key.name, &value)) else {
            done.failed.push(key.name.clone());
            continue;
        };
        app.commit(&secrets::scope([&key.name]), "GET /secrets", |view| {
            secrets::reencrypt(view, key, old, &new)
        })
        .await?;
        // Users do not see the values that are kept only to hide them.
        done.changed += u64::from(secrets::original_name(&key.name) == key.name);
    }
    Ok(respond::ok(&done))
}

fn no_key(reason: String) -> RestError {
    with_code(RestError::new(StatusCode::CONFLICT, reason), ErrorCode::NoSecretsKey.code())
}
