//! Renders one run: what it waits for or why it failed, its attempts, its output, its events and its request.

use axum::extract::Path;
use flink_api::mask::HIDDEN;
use maud::{Html, html};
use records::history::{AttemptSummary, JobFailure};
use records::keys::encode_segment;
use records::ownership::Owned as _;
use records::record::{ENV_PREFIX, Job, JobKind, JobSpec};
use records::schedules::check_name;
use records::{JobId, TriggerId};

use super::{PageResult, work_files};
use crate::console::context::Context;
use crate::console::data::run_details::{self, RunDetails};
use crate::console::html::format::{ago, bytes, duration, printable, quoted, utc};
use crate::console::html::{
    Action, Page, Section, Tone, attempts, badge, callout, card, empty, fact, labels, pairs, script, table,
    tabs,
};
use crate::services::scripts;

pub(in crate::console) async fn by_trigger(context: Context, Path(trigger): Path<String>) -> PageResult {
    let job = run_details::job_of(&context.app, &trigger.parse::<TriggerId>()?).await?;
    show(&context, &job).await
}

pub(in crate::console) async fn by_job(context: Context, Path(job): Path<String>) -> PageResult {
    show(&context, &job.parse()?).await
}

async fn show(context: &Context, id: &JobId) -> PageResult {
    let run = run_details::read(&context.app, id, context.now_ms).await?;
    let (job, state) = (&run.job.job.value, run.job.state());
    let end_ms = job.ended_at_ms.unwrap_or(context.now_ms);
    let shows_script = context.may_see_inputs(job.owned_by()) && !job.kind.is_auxiliary();
    let text = if shows_script { scripts::shown(&context.app, &job.spec).await } else { None };
    let files = match shown_attempt(context, &run) {
        Some(attempt) => Box::pin(work_files::render(context, id, job, attempt.number)).await,
        None => html! {},
    };
    let content = html! {
        header.page-head {
            div {
                div.title { h1 { (job.trigger) } (badge(state.as_str())) @if run.is_deleted { (badge("deleted")) } }
                p.muted {
                    bdi { (job.spec.name) } " · submitted " (ago(job.admitted_at_ms, context.now_ms))
                    @if let Some(user) = job.created_by() { " by " (user) } @if let Some(team) = job.team() { " for team " (team) }
                    @if let Some(user) = job.started_by.as_deref() { " · started by " (user) }
                    @if state.is_terminal() { " · took " (duration(end_ms.saturating_sub(job.admitted_at_ms))) }
                }
            }
            (actions(context, &run))
        }
        @if let Some(failure) = &run.timeline.failure {
            (self::failure(failure))
        } @else if let Some(reason) = &run.waiting {
            (callout(Tone::Waiting, "The job is waiting", html! {
                p { (reason) }
                p { a href=(context.url("/ui/nodes")) { "See the nodes and their load" } }
            }))
        }
        @if let Some(warning) = job.warning.as_deref() {
            (callout(Tone::Warning, "Warning", html! { p { (warning) } }))
        }
        @if !run.timeline.attempts.is_empty() {
            (card("attempts", "Attempts", html! {}, attempts::render(context, &run.timeline.attempts, job.admitted_at_ms, end_ms)))
        }
        (task_managers(context, &run))
        (standby_job_manager(context, &run))
        (snapshots(context, job))
        (output(context, &run))
        (files)
        div #details .columns {
            (card("events", "Events", html! {}, events(&run)))
            (card("request", "Request", html! {}, request(context, id, job)))
        }
        @if let Some(text) = &text { (script(text.as_deref().ok(), text.as_ref().err().map(String::as_str))) }
    };
    let page = Page::new(
        Section::Runs,
        format!("{} ({})", job.trigger, state.as_str().to_ascii_lowercase()),
        content,
    );
    Ok(page.refreshed_every(if state.is_terminal() { 5000 } else { 1000 }).render(context))
}

fn actions(context: &Context, run: &RunDetails) -> Html {
    let (id, job, has_ended) = (&run.job.id, &run.job.job.value, run.job.state().is_terminal());
    let cancel = |label, query: &str, confirm: &str| Action {
        label,
        method: "PATCH",
        url: context.url(&format!("/jobs/{id}?mode=cancel{query}")),
        subject: job.trigger.to_string(),
        confirm: confirm.to_owned(),
        done: "The job is being cancelled.".to_owned(),
        ..Action::default()
    };
    let savepoint = |label, query: &str, confirm: &str| Action {
        method: "POST",
        url: context.url(&format!("/jobs/{id}/snapshots{query}")),
        done: "The savepoint is being taken.".to_owned(),
        ..cancel(label, "", confirm)
    };
    let delete = Action {
        label: "Delete run",
        method: "DELETE",
        url: context.url(&format!("/run-async/{}", encode_segment(job.trigger.as_str()))),
        subject: job.trigger.to_string(),
        confirm: "The run disappears from the list. Its trigger id stays reserved, and its job's record remains until it expires."
            .to_owned(),
        done: "The run is deleted.".to_owned(),
        next: Some(context.url("/ui/runs")),
        ..Action::default()
    };
    html! {
        div.actions {
            @if let Some(url) = context.flink_job_url(id, job) { a.button href=(url) { "Open in Flink" } }
            // A copy of a deployment's job would run beside the deployment, outside its control.
            @let is_own_run = !job.kind.is_auxiliary() && job.membership.is_none();
            @if context.may_submit() && is_own_run && context.may_see_inputs(job.owned_by()) {
                a.button href=(context.url_with("/ui/submit", &[("from", id.as_str())])) { "Run again" }
            }
            @if context.may_change(job.owned_by()) {
                @if !has_ended && job.snapshots.interval_ms.is_some() {
                    (savepoint("Take savepoint", "", ""))
                    @if job.membership.is_none() {
                        (savepoint("Stop with savepoint", "?stop=true", "The job ends once the savepoint has completed."))
                    }
                }
                @if has_ended {
                    @if run.stated.is_some() && !run.is_deleted { (delete) }
                } @else if !run.job.cancel_wished {
                    (cancel("Cancel job", "", "The job is stopped and does not start again."))
                } @else if run.job.is_kept {
                    (cancel("Force cancel", "&force=true", "The job ends without waiting for its node. Its processes may still run there."))
                }
            }
        }
    }
}

fn failure(failure: &JobFailure) -> Html {
    let content = html! {
        p { (failure.summary) }
        @if !failure.summary.contains(failure.text.trim()) { pre tabindex="0" { (failure.text) } }
    };
    callout(Tone::Bad, &format!("The run failed with {}", failure.class), content)
}

fn task_managers(context: &Context, run: &RunDetails) -> Html {
    let rows = html! { @for it in &run.task_managers {
        tr {
            td { a href=(context.url(&format!("/ui/jobs/{}", it.job))) { (it.name) } }
            td { (badge(it.state.as_str())) }
            td { (it.node.as_deref().unwrap_or_default()) }
            td { (it.attempt) }
            td { @if it.local_state_bytes > 0 { "about " (bytes(it.local_state_bytes)) } }
            td { (it.failure.as_deref().unwrap_or_default()) }
        }
    } };
    html! { @if !run.task_managers.is_empty() {
        (card("task-managers", "TaskManagers", html! {}, table("TaskManagers", &["Process", "State", "Node", "Attempt", "Local state", "Last failure"], rows)))
    } }
}

fn standby_job_manager(context: &Context, run: &RunDetails) -> Html {
    let Some(standby) = &run.standby_job_manager else { return html! {} };
    let row = html! { tr {
        td { a href=(context.url(&format!("/ui/jobs/{}", standby.job))) { (standby.name) } }
        td { (badge(standby.state.as_str())) }
        td { (standby.waiting.as_deref().or(standby.node.as_deref()).unwrap_or_default()) }
        td { (standby.failure.as_deref().unwrap_or_default()) }
    } };
    let title = "Standby JobManager";
    card("standby", title, html! {}, table(title, &["Process", "State", "Node", "Last failure"], row))
}

fn snapshots(context: &Context, job: &Job) -> Html {
    let snapshots = &job.snapshots;
    let checkpoint = snapshots.checkpoint.iter().map(|it| ("checkpoint", it));
    let rows = html! { @for (kind, it) in checkpoint.chain(snapshots.savepoints.iter().rev().map(|it| ("savepoint", it))) {
        tr {
            td { (kind) }
            td.name { @if let Some(path) = &it.path { code { (path) } } @else { span.muted { "not retained" } } }
            td.wide.nowrap { (ago(it.completed_at, context.now_ms)) }
        }
    } };
    let content = html! {
        @if let Some(path) = job.last_state() { p { "A new run can continue from " code { (path) } } }
        (table("Checkpoint and savepoints", &["Kind", "Path", "~Completed"], rows))
    };
    html! { @if snapshots.latest().is_some() {
        (card("snapshots", "State", html! {}, content))
    } }
}

/// Without `attempt` in the URL, the page follows the job to each new attempt.
fn shown_attempt<'a>(context: &Context, run: &'a RunDetails) -> Option<&'a AttemptSummary> {
    let attempts = &run.timeline.attempts;
    let wanted = context.params.text("attempt").and_then(|number| number.parse::<u32>().ok());
    attempts.iter().find(|attempt| Some(attempt.number) == wanted).or(attempts.last())
}

/// Renders the frame that `output.js` fills.
fn output(context: &Context, run: &RunDetails) -> Html {
    let Some(attempt) = shown_attempt(context, run) else {
        return card(
            "output-card",
            "Output",
            html! {},
            empty("The job has not started, so it has no output.", ""),
        );
    };
    let stream = if context.params.text("stream").as_deref() == Some("stderr") { "stderr" } else { "stdout" };
    let (id, number) = (&run.job.id, attempt.number);
    let streams =
        ["stdout", "stderr"].map(|it| (it, context.here_with("stream", it) + "#output-card", it == stream));
    let missing = (run.job.job.kind == JobKind::SessionJob).then_some(
        "The node has no output. If main() ran on the JobManager, its output is in Flink's web UI.",
    );
    let source = [("attempt", &*number.to_string()), ("stream", stream)];
    let content = html! {
        div #output data-keep data-url=(context.url_with(&format!("/ui/jobs/{id}/output"), &source))
            data-ended[attempt.ended.is_some()] data-missing=[missing] {
            pre #output-text tabindex="0" role="region" aria-label="Output text" {}
            div.pager {
                span #output-status .muted {}
                @for (position, name) in [("start", "Start"), ("earlier", "Earlier"), ("later", "Later"), ("end", "Follow")] {
                    button.small type="button" data-output=(position) hidden { (name) }
                }
            }
        }
    };
    let aside = html! {
        div.actions {
            (tabs("Stream", streams))
            a href=(context.url(&format!("/jobs/{id}/attempts/{number}/{stream}"))) download={ (id) "-" (number) "-" (stream) ".txt" } { "Download" }
        }
    };
    card("output-card", &format!("Output of attempt {number}"), aside, content)
}

fn events(run: &RunDetails) -> Html {
    let start_ms = run.job.job.admitted_at_ms;
    html! {
        ol.events {
            @for event in &run.timeline.events {
                li { span.muted title=(utc(event.at)) { "+" (duration(event.at.saturating_sub(start_ms))) } span { (event.text) } }
            }
        }
    }
}

fn request(context: &Context, id: &JobId, job: &Job) -> Html {
    let (spec, shows_inputs) = (&job.spec, context.may_see_inputs(job.owned_by()));
    let package =
        |package_id| html! { a href=(context.package_url("/ui/packages", package_id)) { (package_id) } " " };
    html! {
        dl.facts {
            (fact("Job id", html! { code { (id) } }))
            @if let Some(member) = job.membership.clone() {
                (fact("Deployment", html! { a href=(context.deployment_url(&member.deployment)) { (member.deployment) } }))
            }
            @if let Some(name) = job.options.labels.get("schedule").filter(|name| check_name(name).is_ok()) {
                (fact("Schedule", html! { a href=(context.schedule_url(name)) { (name) } }))
            }
            (fact("Submitted", utc(job.admitted_at_ms)))
            @if let Some(code) = job.code.as_ref().filter(|_| shows_inputs) {
                (fact("Code", html! { @for (name, digest) in code.digests() { div { bdi { (name) } " " code { (digest) } } } }))
            }
            (fact("Entry class", spec.entry_class.as_deref().unwrap_or("from the manifest")))
            @if !shows_inputs {
                (fact("Arguments", html! { span.muted { "shown only to users who may change the run" } }))
            } @else if !spec.args.is_empty() {
                (fact("Arguments", html! { code { @for argument in spec.args.chunks(1) { bdi { (printable(quoted(argument).as_bytes(), &[])) } " " } } }))
            }
            (fact("Engine", spec.engine.as_str()))
            @if let Some(application) = job.application() {
                (fact("Mode", "application"))
                @if let Some(version) = &application.version { (fact("Flink version", version)) }
                @if application.standby > 0 { (fact("Standby TaskManagers", application.standby)) }
            }
            @if let Some(own) = job.task_manager() {
                (fact("Application", html! { a href=(context.url(&format!("/ui/jobs/{}", own.application))) { (own.application) } }))
            }
            (fact("Parallelism", job.parallelism().map_or("Flink's default".to_owned(), |it| it.to_string())))
            @let options = &job.options;
            @if let Some(memory) = options.memory { (fact("Memory", memory.to_string())) }
            @if let Some(cpus) = options.cpus { (fact("CPUs", cpus.to_string())) }
            @if let Some(limit) = options.time_limit { (fact("Time limit", limit.to_string())) }
            @if let Some(priority) = options.priority { (fact("Priority", priority)) }
            @for (name, map) in [("Node labels", &options.require), ("Secret variables", &options.secret_env), ("Secret files", &options.secret_files)] {
                @if !map.is_empty() { (fact(name, pairs(map))) }
            }
            @if spec.engine.is_process() { (fact("Restart strategy", spec.restart.as_str())) }
            @for (name, packages) in [("Packages", job.libraries()), ("Files", job.file_packages())] {
                @if !packages.is_empty() { (fact(name, html! { @for it in packages { (package(&it.id)) } })) }
            }
            @if !job.labels().is_empty() { (fact("Labels", labels(context, &job.labels()))) }
            @if let Some(path) = spec.savepoint_path.as_ref().filter(|_| shows_inputs) { (fact("Savepoint", path)) }
            (settings("Environment", spec, shows_inputs, |key| key.strip_prefix(ENV_PREFIX)))
            (settings("Configuration", spec, shows_inputs, |key| (!key.starts_with(ENV_PREFIX)).then_some(key)))
        }
    }
}

/// Lists the configuration keys for which `name_of` has a name.
fn settings(title: &str, spec: &JobSpec, shows_values: bool, name_of: fn(&str) -> Option<&str>) -> Html {
    let shown: Vec<_> = spec
        .configuration
        .iter()
        .filter_map(|(key, value)| Some((name_of(key)?, if shows_values { value } else { HIDDEN })))
        .collect();
    html! {
        @if !shown.is_empty() {
            (fact(title, html! { @for (name, value) in &shown { div { code { (name) " = " (value) } } } }))
        }
    }
}
