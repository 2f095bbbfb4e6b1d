//! Renders one deployment: its health, plots and operators, then its events, logs, generations, savepoints and settings.

mod logs;
mod progress;
mod scaling;

use axum::extract::Path;
use maud::{Html, html};
use records::deployments::{Status, policy_fields};
use rest_types::{DeploymentDetails, GenerationRow};

use super::PageResult;
use crate::console::context::Context;
use crate::console::data::processes;
use crate::console::html::format::ago;
use crate::console::html::{Action, Page, Section, badge, card, fact, operators, pairs, script, table};
use crate::services::deployments;

pub(in crate::console) async fn show(context: Context, Path(name): Path<String>) -> PageResult {
    let details = deployments::details(&context.app, &name, &context.actor).await?;
    let row = &details.row;
    let metrics =
        if row.engine == "flink" { Some(deployments::metrics(&context.app, &name).await?) } else { None };
    let sample = metrics.as_ref().and_then(|metrics| metrics.sample.as_ref());
    let latest_job =
        row.job.as_ref().or_else(|| details.generations.iter().rev().find_map(|it| it.job.as_ref()));
    let processes = match latest_job {
        Some(job) => processes::read(&context.app, job).await?,
        None => None,
    };
    let flink = processes.as_ref().and_then(|it| context.flink_job_url(&it.id, &it.job));
    let generations =
        html! { @for it in details.generations.iter().rev() { (generation(&context, &details, it)) } };
    let savepoints = html! { @for it in details.savepoints.iter().rev() {
        tr { td.name { code { (it.path) } } td { (it.generation) } td.wide.nowrap { (ago(it.taken_at, context.now_ms)) } }
    } };
    let events = html! { @for event in details.events.iter().rev() {
        tr {
            td.nowrap { (ago(event.at, context.now_ms)) }
            td { @if event.is_warning { strong { "Warning: " } } (event.text) }
        }
    } };
    let content = html! {
        header.page-head {
            div.title { h1 { (name) } (badge(row.status.as_str())) }
            div.actions {
                @if processes.is_some() { a.button href="#logs" { "Logs" } }
                @if let Some(url) = flink { a.button href=(url) { "Open in Flink" } }
                @if context.may_change(row.owner().as_deref()) { (actions(&context, &details)) }
            }
        }
        (progress::health(&context, row))
        @if let Some(metrics) = &metrics { (progress::plots(&context, metrics)) }
        @if let Some(sample) = sample.filter(|sample| !sample.operators.is_empty()) { (operators::render(&sample.operators)) }
        (scaling::render(&context, &details, sample))
        @if !details.events.is_empty() {
            (card("events", "Events", html! {}, table("Recent events", &["Time", "Event"], events)))
        }
        @if let Some(processes) = &processes { (logs::render(&context, processes)) }
        (card("generations", "Generations", html! {}, table("History", &["Generation", "State", "Cause", "~Changed", "~Created", "Actions"], generations)))
        @if !details.savepoints.is_empty() {
            (card("savepoints", "Savepoints", html! {}, table("Recent savepoints", &["Path", "Generation", "~Taken"], savepoints)))
        }
        (card("settings", "Details", html! {}, facts(&context, &details)))
        (script(details.script.as_deref(), details.script_error.as_deref()))
    };
    Ok(Page::new(Section::Deployments, name, content).render(&context))
}

fn action(context: &Context, name: &str, label: &'static str, route: &str, confirm: &str) -> Action {
    Action {
        label,
        method: "POST",
        url: context.url(&format!("/deployments/{name}{route}")),
        subject: name.to_owned(),
        confirm: confirm.to_owned(),
        done: "The request is stored.".to_owned(),
        ..Action::default()
    }
}

fn actions(context: &Context, details: &DeploymentDetails) -> Html {
    let row = &details.row;
    let post = |label, route, confirm| action(context, &row.name, label, route, confirm);
    let delete = post(
        "Delete",
        "",
        "The job stops as for an upgrade. The deployment forgets its savepoints, and their files stay.",
    );
    html! {
        @if matches!(row.status, Status::Suspended | Status::Suspending) {
            (post("Resume", "/resume", ""))
        } @else {
            @if row.engine == "flink" && row.status == Status::Running { (post("Take savepoint", "/savepoint", "")) }
            (post("Restart", "/restart", "The job stops as for an upgrade, and starts again."))
            (post("Suspend", "/suspend", "The job stops as for an upgrade, until the deployment is resumed."))
        }
        (Action { method: "DELETE", done: "The deployment is deleted once its job has stopped.".to_owned(), next: Some(context.url("/ui/deployments")), ..delete })
    }
}

fn generation(context: &Context, details: &DeploymentDetails, generation: &GenerationRow) -> Html {
    let (row, number) = (&details.row, generation.number);
    let confirm = "A new generation runs this one's JAR and settings, with the current state.";
    let back = action(context, &row.name, "Roll back", &format!("/rollback?to={number}"), confirm);
    let may_return = generation.verdict == "healthy"
        && number != row.generation
        && context.may_change(row.owner().as_deref());
    html! {
        tr id={ "generation-" (number) } {
            td.nowrap {
                @if let Some(job) = &generation.job { a href=(context.job_url(job)) { (number) } } @else { (number) }
            }
            td { (badge(&generation.verdict)) @if number == row.generation { span.muted { " (desired)" } } }
            td { (generation.cause) @if let Some(failure) = &generation.failure { div.muted { (failure) } } }
            td.wide { (generation.changed.join(", ")) }
            td.wide { (ago(generation.created_at, context.now_ms)) @if let Some(user) = &generation.created_by { " by " bdi { (user) } } }
            td { @if may_return { (Action { subject: format!("to generation {number}"), ..back }) } }
        }
    }
}

fn facts(context: &Context, details: &DeploymentDetails) -> Html {
    let (row, policy) = (&details.row, &details.policy);
    html! {
        dl.facts {
            @if let Some(job) = &row.job { (fact("Job", html! { a href=(context.job_url(job)) { code { (job) } } })) }
            @if let Some(checkpoint) = &details.checkpoint {
                (fact("Latest checkpoint", html! { (checkpoint.id) ", " (ago(checkpoint.completed_at, context.now_ms)) }))
            }
            @if row.engine == "flink" { (fact("Next start from", &details.starts_from)) }
            @if let Some(user) = row.owner() { (fact("Owner", html! { bdi { (user) } })) }
            (fact("Settings", pairs(&policy_fields(policy))))
            @if !details.run.is_empty() { (fact("Run", pairs(&details.run))) }
        }
    }
}
