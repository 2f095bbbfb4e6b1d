//! Logs a browser in, with a token or at the identity provider, and out again.

use std::time::Duration;

use axum::Extension;
use axum::extract::Request;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use flink_api::RestError;
use http::header::SET_COOKIE;
use http::{HeaderMap, StatusCode, Uri};
use maud::html;
use records::keys::{decode_segment, encode_segment};
use reqwest::Url;

use super::PageResult;
use crate::access::cookie;
use crate::body::text_body;
use crate::console::context::Context;
use crate::console::html::{Page, Section, field};
use crate::console::params::Params;
use crate::error::{ApiError, bad_request};
use crate::oidc::{OidcError, Ticket};
use crate::services::logins;

/// The largest login form.
const MAX_FORM_BYTES: usize = 4096;
/// A longer target would not fit into a cookie.
const MAX_NEXT_BYTES: usize = 1024;
/// The form for a token is still shown while the store is unavailable.
const PROVIDER_LOOKUP: Duration = Duration::from_secs(1);

pub(in crate::console) async fn show(context: Context) -> Response {
    match context.gate {
        Some(_) => form(&context, None).await,
        None => Redirect::to("/ui/").into_response(),
    }
}

pub(in crate::console) async fn log_in(context: Context, request: Request) -> PageResult {
    let Some(gate) = &context.gate else { return Ok(Redirect::to("/ui/").into_response()) };
    let (head, body) = request.into_parts();
    let fields = Params::parse(&text_body(Request::new(body), MAX_FORM_BYTES, "the login form").await?);
    let token = fields.text("token").unwrap_or_default();
    Ok(match gate.log_in(&head, token.trim_start_matches("Bearer ").trim_matches(['"', '\''])).await {
        Ok(secret) => {
            let cookie = cookie::set(Some(&secret), &context.public);
            ([(SET_COOKIE, cookie)], Redirect::to(&next_page(context.params.text("next")))).into_response()
        }
        Err(error) => {
            // A 401 would need a challenge that browsers understand.
            let status = Some(error.status()).filter(|status| *status != StatusCode::UNAUTHORIZED);
            (status.unwrap_or(StatusCode::FORBIDDEN), form(&context, Some(&error.errors().concat())).await)
                .into_response()
        }
    })
}

/// Sends the browser to the provider.
pub(in crate::console) async fn start_sso(context: Context) -> Response {
    let started = async {
        let (client, ticket) = (logins::client(&context.app).await?, Ticket::random());
        let next = next_page(context.params.text("next").filter(|next| next.len() <= MAX_NEXT_BYTES));
        let cookie = cookie::set_pending(&format!("{}.{}", ticket.expose(), encode_segment(&next)));
        let url = client.authorization_url(&ticket, callback_url(&context)?);
        Ok(([(SET_COOKIE, cookie)], Redirect::to(&url)).into_response())
    };
    or_form(&context, started.await).await
}

/// Receives the browser back from the provider.
pub(in crate::console) async fn finish_sso(context: Context, uri: Uri, headers: HeaderMap) -> Response {
    let finished = async {
        let pending = cookie::pending(&headers).and_then(|value| value.split_once('.'));
        let pending = pending.and_then(|(ticket, next)| Some((Ticket::parse(ticket)?, decode_segment(next))));
        let (ticket, next) = pending.ok_or_else(|| {
            OidcError::Rejected(
                "this browser has no login in progress at this address: sign in again".to_owned(),
            )
        })?;
        let client = logins::client(&context.app).await?;
        let person = client.redeem(&ticket, callback_url(&context)?, uri.query().unwrap_or_default()).await?;
        let login = logins::of_person(&context.app, &client, &person).await?;
        let cookies = [cookie::set(Some(&login.secret), &context.public), cookie::set_pending("")];
        let cookies = AppendHeaders(cookies.map(|cookie| (SET_COOKIE, cookie)));
        Ok((cookies, Extension(login.user), Redirect::to(&next_page(next))).into_response())
    };
    or_form(&context, Box::pin(finished).await).await
}

fn callback_url(context: &Context) -> Result<Url, RestError> {
    let url = format!("{}/ui/login/callback", context.public.absolute());
    Url::parse(&url).map_err(|error| bad_request(format!("{url}: {error}; set web.public-url")))
}

/// Shows an error in the form, so that the user can try again or enter a token.
async fn or_form(context: &Context, outcome: Result<Response, ApiError>) -> Response {
    let error = match outcome {
        Ok(response) => return response,
        Err(error) => RestError::from(error),
    };
    let page = form(context, Some(&error.errors().concat())).await;
    // The audit log gives the reason of a denial.
    let denial = (error.status() == StatusCode::FORBIDDEN).then(|| Extension(error.clone()));
    (error.status(), denial, page).into_response()
}

pub(in crate::console) async fn log_out(context: Context, mut headers: HeaderMap) -> Response {
    let cookie = [(SET_COOKIE, cookie::set(None, &context.public))];
    if let Some(gate) = &context.gate
        && let Err(error) = gate.log_out(&mut headers).await
    {
        tracing::warn!(%error, "failed to end a session at its logout; it stays valid until it expires");
        let text = "This browser is logged out, but the store did not end its session. A copy of its cookie may work until \
                    the session expires, or until an admin runs metactl sso revoke.";
        return (StatusCode::SERVICE_UNAVAILABLE, cookie, form(&context, Some(text)).await).into_response();
    }
    (cookie, Redirect::to("/ui/login")).into_response()
}

/// Returns the page to open after the login. A link must not be able to choose another site or a route of the API.
fn next_page(wanted: Option<String>) -> String {
    let is_page = |next: &String| {
        let path = next.split('?').next().unwrap_or_default().to_ascii_lowercase().replace("%2e", ".");
        let stays_below =
            path.starts_with("/ui/") && !path.split(['/', '\\', '#']).any(|segment| segment == "..");
        (next == "/" || stays_below) && next.bytes().all(|byte| byte.is_ascii_graphic())
    };
    wanted.filter(is_page).unwrap_or_else(|| "/ui/".to_owned())
}

async fn form(context: &Context, error: Option<&str>) -> Response {
    let provider = tokio::time::timeout(PROVIDER_LOOKUP, logins::provider(&context.app)).await;
    let has_provider = matches!(provider, Ok(Ok(Some(_))));
    let next = next_page(context.params.text("next"));
    // The provider returns to the public URL, so the login must start there to find its cookie.
    let sso_url =
        Params::default().with("next", &next).on(&format!("{}/ui/login/sso", context.public.absolute()));
    let content = html! {
        form.card.form.login method="post" action=(context.url_with("/ui/login", &[("next", &next)])) {
            h1 { "Log in" }
            @if has_provider {
                a.button.primary href=(sso_url) autofocus { "Sign in with single sign-on" }
                p.muted { "Or use a token:" }
            }
            (field("Token", "", html! {
                input name="token" type="password" placeholder="mst_…" autocomplete="current-password" required autofocus[!has_provider];
            }))
            p #form-error role="alert" { (error.unwrap_or_default()) }
            button.primary[!has_provider] { "Log in" }
            p.muted { "An admin creates a token with:" }
            pre { code { "metactl token create NAME --role submitter" } }
        }
    };
    Page::new(Section::Login, "Log in", content).without_refresh().render(context)
}
