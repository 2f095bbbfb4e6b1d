//! Logs in `metactl` and pipelines. These routes need no credential.
//!
//! The dispatcher calls the provider, so a client needs neither the client's secret nor the provider's CA.

use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use flink_api::{RestError, respond};
use reqwest::{StatusCode, Url};
use rest_types::{
    ErrorResponse, Exchange, LoginProgress, LoginProof, LoginRequest, LoginStarted, SessionToken,
};

use super::MAX_BODY_BYTES;
use crate::body::typed_body;
use crate::error::{ApiError, bad_request};
use crate::oidc::{Polled, Ticket, is_loopback};
use crate::params::parameters_of;
use crate::services::logins;
use crate::state::AppState;

/// How long `metactl` waits for the browser.
const BROWSER_SECONDS: u64 = 600;

/// The code must reach the machine on which the user signs in, whatever the provider would allow.
fn loopback_url(text: &str) -> Result<Url, RestError> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "http" && is_loopback(url));
    url.ok_or_else(|| bad_request("redirect-uri: expected an http URL with a loopback address"))
}

/// The provider's code is spent, so a retry on any dispatcher would only replace this error with the provider's.
fn without_retry(error: ApiError) -> RestError {
    let error = RestError::from(error);
    if error.status() != StatusCode::SERVICE_UNAVAILABLE {
        return error;
    }
    RestError::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        format!("failed to create the session: {}", error.errors().concat()),
    )
}

/// Starts a login at the identity provider, in a browser or with the device flow.
#[utoipa::path(post, path = "/sso/start", tag = "sso", operation_id = "sso_start", request_body = LoginRequest,
    responses((status = 200, description = "Where the user signs in", body = LoginStarted),
        (status = 404, description = "There is no provider", body = ErrorResponse),
        (status = 502, description = "The provider cannot be reached", body = ErrorResponse)))]
pub(crate) async fn start(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let wanted: LoginRequest = typed_body(request, MAX_BODY_BYTES).await?;
    let redirect = wanted.redirect_uri.as_deref().map(loopback_url).transpose()?;
    let (client, ticket) = (logins::client(&app).await?, Ticket::random());
    let proof = LoginProof { ticket: ticket.expose().to_owned(), ..LoginProof::default() };
    let started = if let Some(redirect) = redirect {
        LoginStarted {
            url: client.authorization_url(&ticket, redirect),
            expires_in: BROWSER_SECONDS,
            proof: LoginProof { redirect_uri: wanted.redirect_uri, ..proof },
            ..LoginStarted::default()
        }
    } else {
        let device = client.start_device(&ticket).await?;
        let complete = device.verification_uri_complete().map(|url| url.secret().clone());
        LoginStarted {
            url: complete.unwrap_or_else(|| device.verification_uri().to_string()),
            user_code: Some(device.user_code().secret().clone()),
            interval: device.interval().as_secs(),
            expires_in: device.expires_in().as_secs(),
            proof: LoginProof { device_code: Some(device.device_code().secret().clone()), ..proof },
        }
    };
    Ok(respond::ok(&started))
}

/// Finishes a login, and returns its session.
///
/// Any dispatcher can finish it. In the device flow, repeat the request until the response has a session.
#[utoipa::path(post, path = "/sso/finish", tag = "sso", operation_id = "sso_finish", request_body = LoginProof,
    responses((status = 200, description = "The session, unless the user has yet to approve", body = LoginProgress),
        (status = 403, description = "The login was rejected, or the user has no role", body = ErrorResponse),
        (status = 502, description = "The provider cannot be reached", body = ErrorResponse)))]
pub(crate) async fn finish(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let proof: LoginProof = typed_body(request, MAX_BODY_BYTES).await?;
    let ticket = Ticket::parse(&proof.ticket)
        .ok_or_else(|| bad_request("ticket: expected the one from POST /sso/start"))?;
    let (client, mut progress) = (logins::client(&app).await?, LoginProgress::default());
    let person = match (&proof.device_code, &proof.redirect_uri, &proof.response) {
        (Some(code), None, None) => match client.poll_device(&ticket, code).await? {
            Polled::Approved(person) => person,
            Polled::Pending { slow_down } => {
                progress.slow_down = slow_down.as_secs();
                return Ok(respond::ok(&progress));
            }
        },
        (None, Some(redirect), Some(response)) => {
            client.redeem(&ticket, loopback_url(redirect)?, response).await?
        }
        _ => return Err(bad_request("expected either device-code, or redirect-uri and response").into()),
    };
    let login = logins::of_person(&app, &client, &person).await.map_err(without_retry)?;
    progress.session = Some(login.token());
    Ok((Extension(login.user), respond::ok(&progress)).into_response())
}

/// Exchanges the signed token of a CI system for a session.
#[utoipa::path(post, path = "/sso/exchange", tag = "sso", operation_id = "sso_exchange", request_body = Exchange,
    responses((status = 200, description = "The session", body = SessionToken),
        (status = 403, description = "The user has no rule, or it does not accept the token", body = ErrorResponse),
        (status = 502, description = "The issuer cannot be reached", body = ErrorResponse)))]
pub(crate) async fn exchange(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let wanted: Exchange = typed_body(request, MAX_BODY_BYTES).await?;
    let login = logins::of_pipeline(&app, &wanted.user, wanted.token.trim()).await?;
    let response = respond::ok(&login.token());
    Ok((Extension(login.user), response).into_response())
}
