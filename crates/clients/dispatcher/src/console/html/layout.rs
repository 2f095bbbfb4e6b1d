//! Renders the document around a page's content.

use axum::response::{IntoResponse, Response};
use maud::{DOCTYPE, Html, html};

use super::format::duration;
use crate::console::assets;
use crate::console::context::Context;

/// The part of the console that a page belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::console) enum Section {
    Overview,
    Runs,
    Deployments,
    Schedules,
    Packages,
    Nodes,
    Quotas,
    Secrets,
    Teams,
    Store,
    Login,
    Error,
}

/// A page's content and title.
pub(in crate::console) struct Page {
    section: Section,
    title: String,
    content: Html,
    /// The interval at which the browser fetches the page again and updates it in place.
    refresh_ms: Option<u32>,
}

impl Page {
    pub(crate) fn new(section: Section, title: impl Into<String>, content: Html) -> Self {
        Self { section, title: title.into(), content, refresh_ms: Some(2000) }
    }

    pub(crate) fn refreshed_every(self, ms: u32) -> Self {
        Self { refresh_ms: Some(ms), ..self }
    }

    pub(crate) fn without_refresh(self) -> Self {
        Self { refresh_ms: None, ..self }
    }

    pub(crate) fn render(self, context: &Context) -> Response {
        let asset = |file| context.url(&assets::route(file));
        let document = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (self.title) " · Metastore" }
                    link rel="icon" href=(asset("icon.svg"));
                    link rel="stylesheet" href=(asset("console.css"));
                    script type="module" src=(asset("main.js")) {}
                }
                body data-root=(context.url("")) {
                    (top_bar(context, self.section))
                    div #outage role="alert" {}
                    main #main tabindex="-1" data-refresh=[self.refresh_ms] {
                        @if self.section != Section::Login { (stale_notice(context)) }
                        (self.content)
                    }
                    div #notice role="status" {}
                    (dialog())
                }
            }
        };
        axum::response::Html(document.into_string()).into_response()
    }
}

fn stale_notice(context: &Context) -> Html {
    html! {
        @if let Some(age_ms) = context.app.stale_ms() {
            p #stale {
                "The store has no quorum, or this dispatcher cannot reach it. The records on this page are at least "
                (duration(age_ms)) " old, and ended jobs may be missing. "
                a href=(context.url("/ui/outage")) { "See which jobs still run" }
            }
        }
    }
}

fn top_bar(context: &Context, current: Section) -> Html {
    let sections = [
        (Section::Overview, "/ui/", "Overview"),
        (Section::Runs, "/ui/runs", "Runs"),
        (Section::Deployments, "/ui/deployments", "Deployments"),
        (Section::Schedules, "/ui/schedules", "Schedules"),
        (Section::Packages, "/ui/packages", "Packages"),
        (Section::Nodes, "/ui/nodes", "Nodes"),
        (Section::Quotas, "/ui/quotas", "Quotas"),
        (Section::Secrets, "/ui/secrets", "Secrets"),
    ];
    let has_teams =
        context.user.is_some() && context.app.cached_teams().is_some_and(|teams| !teams.is_empty());
    let teams = has_teams.then_some((Section::Teams, "/ui/teams", "Teams"));
    let store = context.may_see_inputs(None).then_some((Section::Store, "/ui/store", "Store"));
    html! {
        header #top {
            a.skip href="#main" { "Skip to the content" }
            a.brand href=(context.url("/ui/")) {
                img src=(context.url(&assets::route("icon.svg"))) alt="" width="24" height="24";
                "Metastore"
            }
            @if current != Section::Login {
                nav aria-label="Sections" {
                    @for (section, route, name) in sections.into_iter().chain(teams).chain(store) {
                        a href=(context.url(route)) aria-current=[(section == current).then_some("page")] { (name) }
                    }
                    @if let Some(url) = context.flink_url() { a href=(url) { "Flink" } }
                }
            }
            @if let Some(user) = &context.user {
                div.user {
                    span { bdi { (user.name) } " " span.muted { "(" (user.role) ")" } }
                    @if user.has_cookie {
                        form method="post" action=(context.url("/ui/logout")) { button.small { "Log out" } }
                    }
                }
            }
        }
    }
}

/// The dialog that scripts fill for a confirmation or a result.
fn dialog() -> Html {
    html! {
        dialog #dialog aria-labelledby="dialog-title" aria-describedby="dialog-text" {
            form method="dialog" {
                h2 #dialog-title {}
                p #dialog-text {}
                ul #dialog-items tabindex="0" aria-labelledby="dialog-title" {}
                div.actions {
                    button #dialog-close value="close" autofocus { "Close" }
                    button #dialog-confirm .danger value="confirm" { "Confirm" }
                }
            }
        }
    }
}
