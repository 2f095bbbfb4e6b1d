//! Renders the list of schedules, and for a submitter the form that creates one from an uploaded JAR or a package.

use kv_client::Stored;
use maud::{Html, html};
use records::keys::JarKey;
use records::ownership::Owned as _;
use records::record::Jar;
use rest_types::ScheduleRow;

use super::PageResult;
use super::submit::package_names;
use crate::console::context::Context;
use crate::console::html::format::utc;
use crate::console::html::{
    Page, Section, Tone, arguments_field, badge, callout, cursor_links, empty, field, table, team_field,
    upload_footer,
};
use crate::services::schedules;
use crate::state::Freshness;

const PAGE: u16 = 50;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let cursor = context.params.bytes("cursor").map(|cursor| String::from_utf8_lossy(cursor).into_owned());
    let list = schedules::list(&context.app, cursor.as_deref(), PAGE).await?;
    let view = context.app.packages_and_nodes(Freshness::Linearizable).await?;
    let rows = html! { @for schedule in &list.schedules { (row(&context, schedule)) } };
    let content = html! {
        header.page-head { h1 { "Schedules" } }
        @if !list.unreadable.is_empty() {
            (callout(Tone::Bad, "Some records cannot be read", html! { p { (list.unreadable.join(", ")) ": run metactl doctor." } }))
        }
        section #schedules .card {
            @if list.schedules.is_empty() {
                (empty("There is no schedule. Try:", "metactl schedule apply -f nightly.yaml"))
            } @else {
                (table("Schedules", &["Name", "State", "~Cron", "~Next due", "Last run", "~Note"], rows))
            }
            (cursor_links(&context, list.next.as_deref().map(str::as_bytes), ["First page", "Next page"]))
        }
        @if context.may_submit() { (form(&context, &view.all::<JarKey>()?, &package_names(&view)?)) }
    };
    Ok(Page::new(Section::Schedules, "Schedules", content).render(&context))
}

fn row(context: &Context, schedule: &ScheduleRow) -> Html {
    html! {
        tr id={ "schedule-" (schedule.name) } {
            td.name { a href=(context.schedule_url(&schedule.name)) { (schedule.name) } }
            td { (badge(schedule.status.as_str())) }
            td.wide { code { (schedule.cron) } " " span.muted { (schedule.time_zone) } }
            td.wide.nowrap { (schedule.next_due.map(utc).unwrap_or_default()) }
            td {
                @if let Some((run, job)) = schedule.last_run.as_ref().and_then(|run| Some((run, run.job.as_ref()?))) {
                    a href=(context.job_url(job)) { (badge(run.outcome.as_str())) }
                }
            }
            td.wide { (schedule.waiting.as_deref().or(schedule.problem.as_deref()).unwrap_or_default()) }
        }
    }
}

fn form(context: &Context, jars: &[(JarKey, Stored<Jar>)], package_names: &Html) -> Html {
    html! {
        form #create-schedule .card.form method="dialog" autocomplete="off" data-keep {
            h2 { "Create a schedule" }
            (field("Name", "", html! { input name="name" required maxlength="40" spellcheck="false"; }))
            (field("Cron", "Five fields such as 30 2 * * *, or @daily, or @every 10m.", html! { input name="cron" required spellcheck="false"; }))
            (field("Time zone", "Such as Europe/Berlin.", html! { input name="time-zone" value="UTC" required spellcheck="false"; }))
            p #due-times .muted role="status" {}
            (field("Overlap", "What happens while an earlier run is active.", html! {
                select name="overlap" { @for rule in ["skip", "allow", "queue", "replace"] { option { (rule) } } }
            }))
            (field("JAR", "An uploaded JAR. For the other fields of a run, use metactl schedule apply.", html! {
                select name="jar" {
                    @for (key, jar) in jars { option value=(key.jar) data-team=[jar.team()] { (key.jar) } }
                    option value="" { "None: run a class of a package" }
                }
            }))
            (field("Packages", "For the class path: NAME:VERSION, or NAME for the latest version. Separated by commas.", html! {
                input name="packages" list="package-names";
            }))
            (package_names)
            (field("Entry class", "Required without a JAR.", html! { input name="entryClass" spellcheck="false"; }))
            (arguments_field("They can have ${date}, ${time} and ${timestamp}.", ""))
            (team_field(context, jars.first().and_then(|(_, jar)| jar.team())))
            (upload_footer("Create schedule", &context.url("/ui/schedules")))
        }
    }
}
