//! Renders the live dispatchers and nodes, and those that have left.

use std::cmp::Reverse;

use maud::{Html, html};
use records::View;
use records::keys::{CopyKey, PackageKey};
use records::nodes::{departed, departures_scope};
use records::record::{NodeSeen, Role, UserRole};

use super::PageResult;
use crate::console::context::Context;
use crate::console::data::nodes::{self, LiveNode};
use crate::console::html::format::{ago, count};
use crate::console::html::{Page, Paging, Section, Tone, badge, card, empty, field, node_parts, table};
use crate::state::Freshness;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let app = &context.app;
    let (mut live, packages) =
        tokio::try_join!(nodes::read(app), app.packages_and_nodes(Freshness::Linearizable))?;
    let mut left = departed(&app.fresh(departures_scope()).await?)?;
    let search = context.params.text("q").unwrap_or_default();
    let matches = |name: &str| name.to_lowercase().contains(&search.to_lowercase());
    live.retain(|node| matches(&node.name) || matches(address(node)));
    live.sort_by_cached_key(|node| (!node.record.runs_jobs(), Tone::of(node.state()) == Tone::Good));
    left.retain(|(name, _)| matches(name));
    left.sort_by_key(|(_, seen)| (seen.stopped, Reverse(seen.left_at_ms)));
    let (live_page, left_page) = (Paging::of(&context, "page", &live), Paging::of(&context, "left", &left));
    let package_records = packages.keys::<PackageKey>()?;
    let rows = html! { @for node in live_page.rows { (row(&context, node, packages_on(&packages, &package_records, &node.name))) } };
    let mut columns = vec![
        "Node",
        "State",
        "Slots in use",
        "~Memory reserved",
        "~CPUs reserved",
        "~Jobs",
        "~Packages",
        "~Version",
        "~Started",
    ];
    // On a narrow screen, these buttons are on the page of the node.
    columns.extend(context.has_role(UserRole::Admin).then_some("~Actions"));
    let mut left_columns = vec!["Node", "State", "~Left", "~Version"];
    left_columns.extend(context.has_role(UserRole::Admin).then_some("Actions"));
    let nodes = live.iter().filter(|node| node.record.runs_jobs()).count();
    let dispatchers = live.iter().filter(|node| node.record.is_dispatcher()).count();
    let content = html! {
        header.page-head { h1 { "Nodes" } }
        form #filters .filters role="search" data-keep data-filters {
            (field("Search", "", html! { input type="search" name="q" value=(search) placeholder="Name or address"; }))
            div.actions { button { "Filter" } }
        }
        (card("live", "Nodes and dispatchers", html! { span.muted { (count(nodes, "node")) ", " (count(dispatchers, "dispatcher")) } }, html! {
            @if live.is_empty() { (empty("No live node matches.", "")) } @else {
                (table("Nodes and dispatchers", &columns, rows))
                (live_page.links)
            }
            @if search.is_empty() && nodes == 0 {
                (empty("No node is alive, so no job can run. Start one:", "systemctl start metastore-jobmaster"))
            }
        }))
        @if !left.is_empty() {
            (card("left", "Nodes that have left", html! {}, html! {
                (table("Nodes that have left", &left_columns, html! {
                    @for (name, seen) in left_page.rows { (departed_row(&context, name, seen)) }
                }))
                (left_page.links)
            }))
        }
    };
    Ok(Page::new(Section::Nodes, "Nodes", content).render(&context))
}

fn address(node: &LiveNode) -> &str {
    node.record.rest_address.as_deref().or(node.record.node_address.as_deref()).unwrap_or_default()
}

/// Counts the packages and JARs of which a node has a copy.
fn packages_on(view: &View, packages: &[PackageKey], node: &String) -> usize {
    packages
        .iter()
        .filter(|key| matches!(view.created_at(&CopyKey::new(&key.package, node)), Ok(Some(_))))
        .count()
}

fn row(context: &Context, node: &LiveNode, packages: usize) -> Html {
    let (runs_jobs, capacity) = (node.record.runs_jobs(), node.record.capacity());
    html! {
        tr id={ "node-" (node.name) } {
            td.name.nowrap { a href=(context.node_url(&node.name)) { (node.name) } small { (node_parts::roles(&node.record.roles)) } small { (address(node)) } }
            td { (badge(node.state())) }
            td { @if runs_jobs { (node_parts::slots(node)) } }
            td.wide { @if capacity.memory_bytes > 0 { (node_parts::memory(node.used.memory_bytes, capacity.memory_bytes)) } }
            td.wide { @if capacity.cpu_millis > 0 { (node_parts::cpus(node.used.cpu_millis, capacity.cpu_millis)) } }
            td.wide { @if runs_jobs { (node.jobs.len()) } }
            td.wide { @if runs_jobs { (packages) } }
            td.wide.nowrap { (node.record.version) }
            td.wide.nowrap { (ago(node.record.started_at_ms, context.now_ms)) }
            @if context.has_role(UserRole::Admin) { td.wide { (node_parts::drain_button(context, node)) } }
        }
    }
}

fn departed_row(context: &Context, name: &str, seen: &NodeSeen) -> Html {
    html! {
        tr {
            td.name.nowrap { a href=(context.node_url(name)) { (name) } small { (node_parts::roles(&seen.roles)) } }
            td { (badge(if seen.stopped { "stopped" } else { "lost" })) }
            td.wide.nowrap { @if let Some(at) = seen.left_at_ms { (ago(at, context.now_ms)) } }
            td.wide { (seen.version) }
            @if context.has_role(UserRole::Admin) {
                td { @if seen.roles.contains(&Role::Jobmaster) { (node_parts::dead_button(context, name)) } }
            }
        }
    }
}
