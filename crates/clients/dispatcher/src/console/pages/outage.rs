//! Renders the jobs that still run during an outage of the store, and what would kill them.

use maud::{Html, html};
use records::record::UserRole;
use rest_types::{NodeJobs, RunningJob};

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::duration;
use crate::console::html::{Action, Page, Paging, Section, Tone, callout, card, empty, table};
use crate::services::outage;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let report = outage::report(&context.app).await?;
    let (risks, jobs) = (report.risks(), report.jobs().collect::<Vec<_>>());
    let paging = Paging::of(&context, "page", &jobs);
    let is_outage = report.stale_ms.is_some();
    let has_token = context.user.as_ref().is_some_and(|user| user.has_token);
    let may_kill = is_outage && context.has_role(UserRole::Admin) && !has_token;
    let mut columns = vec!["Job", "~Process", "Node", "Can run without the store for"];
    columns.extend(may_kill.then_some("Actions"));
    let rows = html! { @for (node, job) in paging.rows { (row(&context, node, job, may_kill)) } };
    let content = html! {
        header.page-head { h1 { "Running jobs" } }
        @if !is_outage {
            (callout(Tone::Good, "The store is available", html! {}))
        } @else if !risks.is_empty() {
            (callout(Tone::Bad, "Keep the nodes and the dispatchers running", html! { ul { @for risk in &risks { li { (risk) } } } }))
        }
        (card("running", "Processes that the nodes report", html! {}, html! {
            @if jobs.is_empty() { (empty("No node reports a running job.", "")) } @else {
                (table("Running processes", &columns, rows))
                (paging.links)
            }
        }))
        @if is_outage && !may_kill {
            p.muted { "An admin with a client certificate can stop a job with " code { "metactl job kill" } "." }
        }
    };
    Ok(Page::new(Section::Nodes, "Running jobs", content).refreshed_every(5000).render(&context))
}

fn row(context: &Context, node: &NodeJobs, job: &RunningJob, may_kill: bool) -> Html {
    let kill = Action {
        label: "Kill",
        method: "POST",
        url: context.url(&format!("/outage/jobs/{}/kill", job.job)),
        subject: job.name.clone(),
        confirm: "All processes of the job are killed. It is cancelled when the store is back, and a deployment then starts \
                  its next job.".to_owned(),
        done: format!("The job of {} no longer runs.", job.name),
        ..Action::default()
    };
    html! {
        tr {
            td.name { a href=(context.job_url(&job.job)) { (job.name) } }
            td.wide { (job.process) }
            td { a href=(context.node_url(&node.node)) { (node.node) } }
            td { @if let Some(left_ms) = node.kills_in_ms(job) { (duration(left_ms)) } @else { "no limit" } }
            @if may_kill { td { (kill) } }
        }
    }
}
