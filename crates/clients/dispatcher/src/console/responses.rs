//! Finishes the console's responses: adds the security headers, limits their time, and turns errors into pages.

use std::time::Duration;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use flink_api::RestError;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Method, StatusCode};
use maud::html;
use records::keys::encode_value;
use rest_types::{ErrorCode, ErrorResponse};

use super::context::Context;
use super::html::{Page, Section, Tone, callout};
use super::params::Params;
use crate::error::unavailable;

/// Shorter than the store's deadline, so that a page reports an outage while the user is still looking.
const PAGE_DEADLINE: Duration = Duration::from_secs(5);
/// The most bytes of an error that are read.
const MAX_ERROR_BYTES: usize = 1 << 20;
/// The most characters of an error in a header. Proxies limit a response's head to a few kilobytes.
const MAX_HEADER_CHARS: usize = 300;

/// Marks the background requests of a page. Their errors have status 200, because browsers log every failed request.
const POLL: &str = "x-console-poll";
/// The real status of a failed poll.
const POLL_STATUS: &str = "x-console-status";
/// The percent-encoded message of a failed poll.
const POLL_ERROR: &str = "x-console-error";

const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
         trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub(super) async fn add_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

pub(super) async fn limit_time(request: Request, next: Next) -> Response {
    // A login has the deadlines of its body, of the token's lookup and of the provider's responses.
    if request.method() == Method::POST || request.uri().path().starts_with("/ui/login") {
        return next.run(request).await;
    }
    tokio::time::timeout(PAGE_DEADLINE, next.run(request)).await.unwrap_or_else(|_| {
        let text = format!(
            "the store or a node did not respond within {PAGE_DEADLINE:?}; the store may have lost its quorum"
        );
        unavailable(text).into_response()
    })
}

pub(super) async fn not_found(context: Context) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, format!("the console has no page {}", context.path))
}

/// Replaces an error of the REST API with a page, or with a redirect to the login.
pub(super) async fn render_errors(context: Context, request: Request, next: Next) -> Response {
    let is_poll = request.headers().contains_key(POLL);
    let response = next.run(request).await;
    let status = response.status();
    let is_page =
        response.headers().get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"text/html"));
    if status.as_u16() < 400 || is_page {
        return response;
    }
    if status == StatusCode::UNAUTHORIZED && !is_poll {
        let next = context.params.on(&context.path);
        return Redirect::to(&Params::default().with("next", next).on("/ui/login")).into_response();
    }
    let is_overloaded =
        response.headers().get(ErrorCode::HEADER).is_some_and(|code| code == ErrorCode::Overloaded.code());
    let title = if is_overloaded { "The cluster is overloaded" } else { title_of(status) };
    let body = axum::body::to_bytes(response.into_body(), MAX_ERROR_BYTES).await.unwrap_or_default();
    let message = match serde_json::from_slice::<ErrorResponse>(&body) {
        Ok(error) => error.errors.into_iter().next().unwrap_or_default(),
        Err(_) => String::from_utf8_lossy(&body).into_owned(),
    };
    // Only a page that was shown polls, so its object has been deleted since.
    let page = if is_poll && status == StatusCode::NOT_FOUND {
        removed_page(&context)
    } else {
        error_page(&context, status, title, &message)
    };
    if !is_poll {
        return (status, page).into_response();
    }
    let start: String = message.chars().take(MAX_HEADER_CHARS).collect();
    ([(POLL_STATUS, status.as_str().to_owned()), (POLL_ERROR, encode_value(&start))], page).into_response()
}

fn title_of(status: StatusCode) -> &'static str {
    match status {
        StatusCode::NOT_FOUND | StatusCode::GONE => "Not found",
        StatusCode::FORBIDDEN => "Not allowed",
        StatusCode::SERVICE_UNAVAILABLE => "The store is unavailable",
        _ if status.is_client_error() => "Invalid request",
        _ => "The request failed",
    }
}

fn removed_page(context: &Context) -> Response {
    let content = html! {
        header.page-head { h1 { "Removed" } }
        (callout(Tone::Neutral, "What this page showed no longer exists", html! { p { "It was deleted, or it has expired." } }))
        p { a href=(context.url("/ui/")) { "Go to the overview" } }
    };
    Page::new(Section::Error, "Removed", content).without_refresh().render(context)
}

fn error_page(context: &Context, status: StatusCode, title: &str, message: &str) -> Response {
    let content = html! {
        header.page-head { h1 { (title) } }
        (callout(Tone::Bad, "The page cannot be shown", html! { p { (message) } }))
        @if status.is_server_error() { p.muted { "This page will load when the problem is gone." } }
        p { a href=(context.url("/ui/")) { "Go to the overview" } }
    };
    let page = Page::new(Section::Error, title, content);
    if status.is_server_error() { page } else { page.without_refresh() }.render(context)
}
