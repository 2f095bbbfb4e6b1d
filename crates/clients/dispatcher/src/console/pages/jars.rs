//! Renders the uploaded JARs, newest first.

use std::cmp::Reverse;

use maud::{Html, html};
use records::keys::{JarKey, encode_segment};
use records::ownership::Owned as _;
use records::packages::{PackageStatus, Sites};
use records::record::Jar;

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::{ago, bytes};
use crate::console::html::{Action, Page, Paging, Section, badge, empty, package_parts, table};
use crate::state::Freshness;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let view = context.app.packages_and_nodes(Freshness::Linearizable).await?;
    let mut jars = view.all::<JarKey>()?;
    jars.sort_by_key(|(_, jar)| Reverse(jar.uploaded_at_ms));
    let paging = Paging::of(&context, "page", &jars);
    let sites = Sites::of(&view)?;
    let rows = html! {
        @for (key, jar) in paging.rows { (row(&context, &key.jar, jar, sites.status_without_pins(&view, &jar.package).ok())) }
    };
    let content = html! {
        (package_parts::heading(&context))
        section #jars .card {
            @if jars.is_empty() {
                (empty("No JAR is kept for later runs. Try:", "metactl jar upload examples/hello.jar"))
            } @else {
                (table("Uploaded JARs", &["File", "State", "~Size", "~Uploaded", "Actions"], rows))
                (paging.links)
            }
        }
    };
    Ok(Page::new(Section::Packages, "Uploaded JARs", content).render(&context))
}

fn row(context: &Context, id: &str, jar: &Jar, package: Option<PackageStatus>) -> Html {
    let delete = Action {
        label: "Delete",
        method: "DELETE",
        url: context.url(&format!("/jars/{}", encode_segment(id))),
        subject: jar.file_name.clone(),
        confirm: "No new run can use this JAR. Jobs that use it keep running.".to_owned(),
        done: "The JAR is deleted.".to_owned(),
        ..Action::default()
    };
    html! {
        tr id={ "jar-" (jar.op) } {
            td.name {
                a href=(context.package_url("/ui/packages", &jar.package)) { (jar.file_name) }
                small { (jar.entry_classes.join(", ")) }
            }
            td { (badge(package.as_ref().map_or("removed", |package| package.status))) }
            td.wide.nowrap { @if let Some(package) = &package { (bytes(package.bytes)) } }
            td.wide.nowrap { (ago(jar.uploaded_at_ms, context.now_ms)) @if let Some(user) = jar.created_by() { " by " (user) } @if let Some(team) = jar.team() { " for team " (team) } }
            td { div.actions {
                @if context.may_submit() {
                    a.button href=(context.url_with("/ui/submit", &[("jar", id)])) aria-label={ "Run: " (jar.file_name) } { "Run" }
                    @if context.may_change(jar.owned_by()) { (delete) }
                }
            } }
        }
    }
}
