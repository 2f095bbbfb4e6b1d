//! Renders one node: its jobs, its packages and its registration.

use axum::extract::Path;
use maud::{Html, html};
use records::keys::{CopyKey, JarKey, NodeSeenKey, PackageKey};
use records::names::check_node;
use records::packages::Sites;
use records::record::Node;
use records::{Rejection, Scope, View};

use super::PageResult;
use crate::console::context::Context;
use crate::console::data::nodes::{self, LiveNode};
use crate::console::html::format::{ago, utc};
use crate::console::html::{
    Page, Paging, Section, Tone, badge, callout, card, empty, fact, node_parts, package_parts, pairs,
};
use crate::error::ApiError;
use crate::state::Freshness;

pub(in crate::console) async fn show(context: Context, Path(name): Path<String>) -> PageResult {
    check_node(&name)?;
    let all_runs =
        html! { a href=(context.url_with("/ui/runs", &[("node", &name)])) { "All runs on this node" } };
    let content = match nodes::read(&context.app).await?.iter().find(|node| node.name == name) {
        Some(node) => {
            let packages =
                packages(&context, &context.app.packages_and_nodes(Freshness::Linearizable).await?, &name)?;
            html! {
                header.page-head {
                    div.title { h1 { (name) } (badge(node.state())) }
                    div.actions { (node_parts::drain_button(&context, node)) }
                }
                @if node.state() == "draining" { (drain_progress(node)) }
                @for fault in node.record.faults.values() {
                    (callout(Tone::of("degraded"), "The process reports a fault", html! { p { (name) " " (fault) } }))
                }
                (card("registration", "Process", html! {}, registration(node)))
                @if node.record.runs_jobs() {
                    div #work .columns {
                        (card("jobs", "Active jobs", all_runs, jobs(&context, node)))
                        (card("packages", "Packages", html! {}, packages))
                    }
                }
            }
        }
        None => {
            let departure = departure(&context, &name).await?;
            html! { (departure) p { (all_runs) } }
        }
    };
    Ok(Page::new(Section::Nodes, name, content).render(&context))
}

/// Says what a drain waits for. Jobs are only counted, because some may belong to private teams.
fn drain_progress(node: &LiveNode) -> Html {
    let staying = node.jobs.iter().filter(|job| !job.job.spec.may_move()).count();
    let moving = node.jobs.len() - staying;
    callout(
        Tone::Waiting,
        "The drain is waiting",
        html! {
            @if staying > 0 {
                p {
                    "Jobs with the restart strategy none: " (staying) ". "
                    "Such a job cannot start again on another node, so it stays until it ends or is cancelled."
                }
            }
            @if moving > 0 {
                p { "Jobs that have yet to move: " (moving) ". If the drain has a deadline, a batch job may stay until then." }
            }
            @if node.awaited_packages > 0 { p { "Packages that other nodes have yet to copy: " (node.awaited_packages) } }
        },
    )
}

async fn departure(context: &Context, name: &String) -> Result<Html, ApiError> {
    let key = NodeSeenKey::new(name);
    let seen = context.app.fresh(Scope::default().and_key(&key)).await?.get(&key)?;
    let seen = seen.ok_or_else(|| Rejection::not_found(format!("there is no node {name}")))?;
    let (state, title) = match seen.stopped {
        true => ("stopped", "The node was stopped"),
        false => ("lost", "The node left without a clean stop"),
    };
    Ok(html! {
        header.page-head { div.title { h1 { (name) } (badge(state)) } }
        (callout(Tone::of(state), title, html! {
            p {
                @if let Some(at) = seen.left_at_ms { "It left " (ago(at, context.now_ms)) ". " }
                "Start it again or, if it is gone for good, run " code { "metactl node forget " (name) } "."
            }
        }))
    })
}

fn registration(node: &LiveNode) -> Html {
    let Node { roles, version, node_address, java, flink, started_at_ms, .. } = &node.record;
    html! {
        dl.facts {
            (fact("Roles", node_parts::roles(roles)))
            (fact("Version", version))
            (fact("Started", utc(*started_at_ms)))
            @if let Some(url) = node.record.rest_url() { (fact("REST API", url)) }
            @if let Some(address) = node_address { (fact("Node API", address)) }
            @if node.record.runs_jobs() {
                (fact("Slots in use", node_parts::slots(node)))
                @let offer = node.record.offer.clone();
                @if !offer.enforcement.memory.is_empty() {
                    (fact("Memory reserved", node_parts::memory(node.used.memory_bytes, offer.memory_bytes)))
                    (fact("CPUs reserved", node_parts::cpus(node.used.cpu_millis, offer.cpu_millis)))
                    (fact("Limits enforced by", offer.enforcement.to_string()))
                }
                @if !node.record.labels.is_empty() { (fact("Labels", pairs(&node.record.labels))) }
                (fact("Java", java.as_deref().unwrap_or("not found")))
            }
            @if let Some(flink) = flink { (fact("Flink cluster", flink)) }
        }
    }
}

fn jobs(context: &Context, node: &LiveNode) -> Html {
    let shown: Vec<_> = node.jobs.iter().filter(|job| context.app.audience.shows(&job.job.value)).collect();
    let (paging, hidden) = (Paging::of(context, "jobs", &shown), node.jobs.len() - shown.len());
    html! {
        @if node.jobs.is_empty() { (empty("No job is on this node.", "")) }
        ul.items { @for job in paging.rows { li {
            div {
                a href=(context.job_url(&job.id)) { (job.job.trigger) }
                @if node.state() == "draining" && !job.job.spec.may_move() { p { "stays: restart strategy none" } }
            }
            (badge(job.state().as_str()))
        } } }
        @if hidden > 0 { p.muted { "Jobs of private teams: " (hidden) } }
        (paging.links)
    }
}

fn packages(context: &Context, view: &View, node: &String) -> Result<Html, Rejection> {
    let mut held = view.keys::<PackageKey>()?;
    held.retain(|key| matches!(view.created_at(&CopyKey::new(&key.package, node)), Ok(Some(_))));
    let (paging, jars) = (Paging::of(context, "packages", &held), view.all::<JarKey>()?);
    let sites = Sites::of(view)?;
    Ok(html! {
        @if held.is_empty() { (empty("This node holds no package.", "")) }
        ul.items {
            @for key in paging.rows {
                @let package = sites.status_without_pins(view, &key.package)?;
                @let jar = jars.iter().find(|(_, jar)| jar.package == key.package);
                li {
                    a href=(context.package_url("/ui/packages", &key.package)) { @if let Some((_, jar)) = jar { (jar.file_name) } @else { (key.package) } }
                    span { @for copy in package.nodes.iter().filter(|copy| copy.node == *node) { (package_parts::copy(&package, copy)) } }
                }
            }
        }
        (paging.links)
    })
}
