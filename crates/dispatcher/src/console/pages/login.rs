//! Logs a browser in with a token, and out again.

use axum::extract::Request;
use axum::response::{IntoResponse, Redirect, Response};
use http::StatusCode;
use http::header::SET_COOKIE;
use maud::html;

use super::PageResult;
use crate::access::cookie;
use crate::body::text_body;
use crate::console::context::Context;
use crate::console::html::{Page, Section, field};
use crate::console::params::Params;

/// The largest login form.
const MAX_FORM_BYTES: usize = 4096;

pub(in crate::console) async fn show(context: Context) -> Response {
    match context.gate {
        Some(_) => form(&context, None),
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
            ([(SET_COOKIE, cookie)], Redirect::to(&next_page(&context))).into_response()
        }
        Err(error) => {
            // A 401 would need a challenge that browsers understand.
            let status = Some(error.status()).filter(|status| *status != StatusCode::UNAUTHORIZED);
            (status.unwrap_or(StatusCode::FORBIDDEN), form(&context, Some(&error.errors().concat())))
                .into_response()
        }
    })
}

pub(in crate::console) async fn log_out(context: Context) -> Response {
    ([(SET_COOKIE, cookie::set(None, &context.public))], Redirect::to("/ui/login")).into_response()
}

/// Returns the page to open after the login. A link must not be able to choose another site or a route of the API.
fn next_page(context: &Context) -> String {
    let is_page = |next: &String| {
        let path = next.split('?').next().unwrap_or_default().to_ascii_lowercase().replace("%2e", ".");
        let stays_below =
            path.starts_with("/ui/") && !path.split(['/', '\\', '#']).any(|segment| segment == "..");
        (next == "/" || stays_below) && next.bytes().all(|byte| byte.is_ascii_graphic())
    };
    context.params.text("next").filter(is_page).unwrap_or_else(|| "/ui/".to_owned())
}

fn form(context: &Context, error: Option<&str>) -> Response {
    let content = html! {
        form.card.form.login method="post" action=(context.url_with("/ui/login", &[("next", &next_page(context))])) {
            h1 { "Log in" }
            (field("Token", "", html! {
                input name="token" type="password" placeholder="mst_…" autocomplete="current-password" required autofocus;
            }))
            p #form-error role="alert" { (error.unwrap_or_default()) }
            button.primary { "Log in" }
            p.muted { "An admin creates a token with:" }
            pre { code { "metactl token create NAME --role submitter" } }
        }
    };
    Page::new(Section::Login, "Log in", content).without_refresh().render(context)
}
