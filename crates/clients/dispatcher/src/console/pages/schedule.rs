//! Renders one schedule: its state, its failed due times, its recent runs and skips, its settings, and the form of a backfill.

use axum::extract::Path;
use maud::{Html, html};
use records::record::ScheduleEntry;
use records::schedules::{ScheduleStatus, policy_fields};
use rest_types::{ScheduleDetails, ScheduleRow};

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::utc;
use crate::console::html::{
    Action, Page, Section, Tone, badge, callout, card, fact, field, pairs, script, table, upload_footer,
};
use crate::services::schedules;

pub(in crate::console) async fn show(context: Context, Path(name): Path<String>) -> PageResult {
    let details = schedules::details(&context.app, &name, &context.actor, None).await?;
    let (row, all_runs) =
        (&details.row, context.url_with("/ui/runs", &[("label", &format!("schedule={name}"))]));
    let may_change = context.may_change(row.owner().as_deref());
    let entries = html! { @for it in details.history.iter().rev() { (entry(&context, it)) } };
    let history = table("Recent runs and skips", &["Due", "Outcome", "~Origin", "Run or reason"], entries);
    let content = html! {
        header.page-head {
            div.title { h1 { (name) } (badge(row.status.as_str())) }
            @if may_change { (actions(&context, row)) }
        }
        @if let Some(reason) = &row.waiting {
            (callout(Tone::Waiting, "A run is waiting", html! { p { (reason) } }))
        } @else if let Some(problem) = &row.problem {
            (callout(Tone::Warning, "The schedule needs attention", html! { p { (problem) } }))
        }
        @if row.failed_count > 0 { (failed(&context, &details, may_change)) }
        @if !details.history.is_empty() { (card("history", "History", html! { a href=(all_runs) { "All runs" } }, history)) }
        (card("settings", "Details", html! {}, facts(&details)))
        (script(details.script.as_deref(), details.script_error.as_deref()))
        @if may_change {
            form #backfill .card.form method="dialog" autocomplete="off" data-keep data-schedule=(name) {
                h2 { "Backfill" }
                (field("From", "A date in the schedule's time zone, or an RFC 3339 time.", html! { input name="from" required spellcheck="false"; }))
                (field("To", "It is included. A due time that has succeeded does not run again.", html! { input name="to" required spellcheck="false"; }))
                (upload_footer("Start backfill", &context.schedule_url(&name)))
            }
        }
    };
    Ok(Page::new(Section::Schedules, name, content).render(&context))
}

fn action(context: &Context, name: &str, label: &'static str, route: &str, confirm: &str) -> Action {
    Action {
        label,
        method: "POST",
        url: context.url(&format!("/schedules/{name}{route}")),
        subject: name.to_owned(),
        confirm: confirm.to_owned(),
        done: "The request is stored.".to_owned(),
        ..Action::default()
    }
}

fn failed(context: &Context, details: &ScheduleDetails, may_change: bool) -> Html {
    let post = |label, route: &str, confirm: &str| action(context, &details.row.name, label, route, confirm);
    let actions = html! {
        @if may_change {
            div.actions {
                (post("Repeat", "/backfill?failed=true", "Each failed due time runs again."))
                (post("Dismiss", "/dismiss?all=true", "The failed due times no longer need attention."))
            }
        }
    };
    let unlisted = details.row.failed_count - details.failed.iter().map(|it| it.count).sum::<u64>();
    let rows = html! {
        @for it in details.failed.iter().rev() {
            tr { td { (utc(it.first)) @if it.count > 1 { " to " (utc(it.last)) } } td { (it.count) } }
        }
        @if unlisted > 0 { tr { td { "Earlier" } td { (unlisted) } } }
    };
    card("failed", "Failed due times", actions, table("Failed due times", &["Due", "Count"], rows))
}

fn actions(context: &Context, row: &ScheduleRow) -> Html {
    let post = |label, route: &str, confirm: &str| action(context, &row.name, label, route, confirm);
    let delete = post("Delete", "", "It starts no more runs. Its active runs go on.");
    html! {
        div.actions {
            (post("Trigger", "/trigger", "One run starts now, if the overlap rule allows it."))
            @if row.status == ScheduleStatus::Paused {
                (post("Resume", "/resume", ""))
            } @else {
                (post("Pause", "/pause", "Its due times are skipped until it is resumed, and so are its backfill and its triggered runs that wait."))
            }
            (Action { method: "DELETE", done: "The schedule is deleted.".to_owned(), next: Some(context.url("/ui/schedules")), ..delete })
        }
    }
}

fn entry(context: &Context, entry: &ScheduleEntry) -> Html {
    html! {
        tr {
            td { (utc(entry.due)) @if entry.last_due != entry.due { " to " (utc(entry.last_due)) } }
            td { (badge(entry.outcome.as_str())) }
            td.wide { (entry.origin.as_str()) @if let Some(user) = &entry.by { " by " bdi { (user) } } }
            td.name {
                @if let Some((trigger, job)) = entry.trigger_id.as_ref().zip(entry.job.as_ref()) { a href=(context.job_url(job)) { (trigger) } }
                (entry.describe_skip().unwrap_or_default())
            }
        }
    }
}

fn facts(details: &ScheduleDetails) -> Html {
    html! {
        dl.facts {
            (fact("Next due times", html! {
                @if details.row.status == ScheduleStatus::Paused {
                    span.muted { "none while it is paused" }
                } @else {
                    @for due in &details.upcoming { div { (utc(*due)) } }
                }
            }))
            @if let Some((next, to)) = details.backfill_next.zip(details.backfill_to) {
                (fact("Backfill", html! { (utc(next)) " to " (utc(to)) }))
            }
            @if let Some(last) = &details.last_backfill {
                (fact("Backfilled", html! { (last.finished) " of " (last.runs) " due times have succeeded" }))
            }
            @if let Some(horizon) = details.known_after { (fact("Due times known after", html! { (utc(horizon)) })) }
            @if let Some(user) = details.row.owner() { (fact("Owner", html! { bdi { (user) } })) }
            (fact("Settings", pairs(&policy_fields(&details.policy))))
            @if !details.run.is_empty() { (fact("Run", pairs(&details.run))) }
        }
    }
}
