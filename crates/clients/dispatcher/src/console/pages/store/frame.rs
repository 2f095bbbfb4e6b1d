//! Provides what the store's pages share: their access check, their heading and their links.

use axum::response::Response;
use flink_api::RestError;
use http::StatusCode;
use kv_client::{KvError, Revisioned};
use kv_types::{Access, RangeReply, RangeRequest};
use maud::{Html, html};
use records::kinds::profile::DISPATCHER;

use crate::console::context::Context;
use crate::console::html::format::key_text;
use crate::console::html::{Page, Section, tabs};
use crate::console::params::Params;

/// gRPC's PERMISSION_DENIED.
const PERMISSION_DENIED: i32 = 7;

pub(super) fn check_access(context: &Context) -> Result<(), RestError> {
    if context.may_see_inputs(None) {
        return Ok(());
    }
    let text = "the store is not shown while web.submit.enable is false and security.enable is not set";
    Err(RestError::new(StatusCode::FORBIDDEN, text))
}

/// Reads a range, or returns `None` if this dispatcher may not. A request that a secured store would deny is not sent,
/// because it would stand in the audit log as a dispatcher's attempt to exceed its role.
pub(super) async fn read_if_allowed(
    context: &Context,
    request: RangeRequest,
) -> Result<Option<Revisioned<RangeReply>>, KvError> {
    if context.gate.is_some() && !DISPATCHER.allows(&request.range, Access::Read) {
        return Ok(None);
    }
    unless_denied(context.app.piece(request).await)
}

/// Returns `None` if the store denies the call to this dispatcher.
pub(super) fn unless_denied<T>(result: Result<T, KvError>) -> Result<Option<T>, KvError> {
    match result {
        Err(KvError::Rejected { code: PERMISSION_DENIED, .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Renders a page. The pages are not refreshed, because their reads can be large.
pub(super) fn render(context: &Context, title: &str, content: Html) -> Response {
    let views = [("Keys", "/ui/store"), ("Leases", "/ui/store/leases"), ("Alarms", "/ui/store/alarms")];
    let content = html! {
        header.page-head {
            div { h1 { "Store" } p.muted { "Read only. Reload the page for the current state." } }
            (tabs("View", views.map(|(name, route)| (name, context.url(route), context.path.trim_end_matches("/key") == route))))
        }
        (content)
    };
    Page::new(Section::Store, title, content).without_refresh().render(context)
}

pub(super) fn key_link(context: &Context, key: &[u8]) -> Html {
    let url = Params::default().with("key", key).on(&context.url("/ui/store/key"));
    html! { a href=(url) { code { (key_text(key)) } } }
}

/// Links to a lease, unless it is 0.
pub(super) fn lease_link(context: &Context, lease: i64) -> Html {
    let id = format!("{lease:016x}");
    html! { @if lease != 0 { a.quiet href=(context.url_with("/ui/store/leases", &[("id", &id)])) { code { (id) } } } }
}
