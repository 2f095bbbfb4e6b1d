//! Renders what "Run again" says before the user submits: what is gone, and what the run's schedule would do.

use maud::{Html, html};
use records::ownership::Owned as _;
use records::schedules::DueState;
use records::time::rfc3339;

use super::format::utc;
use super::{Action, Tone, callout};
use crate::console::context::Context;
use crate::console::data::repeat::{CurrentSchedule, Due, JarSource, Repeat};

/// Renders the warning about code that is gone, or nothing.
pub(in crate::console) fn missing(repeat: &Repeat) -> Html {
    let jar = if let JarSource::Missing(cause) = &repeat.jar { Some(cause) } else { None };
    let causes: Vec<_> = jar.into_iter().chain(&repeat.missing).collect();
    html! { @if !causes.is_empty() {
        (callout(Tone::Warning, "Some of what ran is gone", html! { ul { @for cause in &causes { li { (cause) } } } }))
    } }
}

/// Renders the offer to repeat a run through its schedule, which only then records the outcome for the due time. Returns `None`
/// unless the schedule would start the same run.
pub(in crate::console) fn through_schedule(context: &Context, repeat: &Repeat) -> Option<Html> {
    let due = repeat.due.as_ref().filter(|_| context.may_change(repeat.job.owned_by()))?;
    let current = due.current.as_ref().filter(|current| current.changed.is_empty())?;
    Some(html! {
        section #due-time .card.form {
            p { "The schedule " (link(context, due)) " runs " (utc(due.due_ms)) " again, with the same code, packages, files and settings." }
            (state(current))
            div.actions {
                (trigger(context, due, current, "Repeat due time"))
                a.button href=(context.here_with("copy", "true")) { "Edit a copy" }
            }
        }
    })
}

/// Renders how the form's run relates to the schedule of the earlier one, or nothing.
pub(in crate::console) fn outside_schedule(context: &Context, repeat: &Repeat) -> Html {
    let Some(due) = &repeat.due else { return html! {} };
    html! {
        section #due-time .card.form {
            @if let Some(current) = &due.current {
                @if !current.changed.is_empty() {
                    p {
                        "The schedule " (link(context, due)) " has changed since this run, in "
                        @for (at, field) in current.changed.iter().enumerate() { @if at > 0 { ", " } code { (field) } } "."
                    }
                }
                p {
                    "The form below repeats the run of " (utc(due.due_ms)) " outside the schedule. "
                    "The overlap rule does not apply to it, and its outcome does not count for the due time."
                }
                (state(current))
                @if !current.changed.is_empty() && context.may_change(repeat.job.owned_by()) {
                    div.actions { (trigger(context, due, current, "Run the changed schedule instead")) }
                }
            } @else {
                p {
                    "The schedule " (due.schedule) " was deleted, or has another owner. "
                    "The form below repeats its run of " (utc(due.due_ms)) "."
                }
            }
        }
    }
}

fn link(context: &Context, due: &Due) -> Html {
    html! { a href=(context.schedule_url(&due.schedule)) { (due.schedule) } }
}

fn state(current: &CurrentSchedule) -> Html {
    let text = match current.state {
        Some(DueState::Finished) => "This due time has succeeded already.",
        Some(DueState::Active) => {
            "This due time has an active run. The schedule starts no other before that has ended."
        }
        Some(DueState::Unknown | DueState::Skipped) => "This due time may have succeeded already.",
        _ => return html! {},
    };
    html! { p { strong { (text) } } }
}

fn trigger(context: &Context, due: &Due, current: &CurrentSchedule, label: &'static str) -> Action {
    // Without `rerun`, the schedule rejects the request if the due time has succeeded since the page was loaded.
    let rerun = matches!(current.state, Some(DueState::Finished | DueState::Unknown | DueState::Skipped));
    let query = [("at", &*rfc3339(due.due_ms)), ("rerun", if rerun { "true" } else { "" })];
    Action {
        label,
        method: "POST",
        url: context.url_with(&format!("/schedules/{}/trigger", due.schedule), &query),
        subject: due.schedule.clone(),
        confirm: if rerun { "The due time runs again, even if it has succeeded." } else { "" }.to_owned(),
        done: "The run is triggered.".to_owned(),
        next: Some(context.schedule_url(&due.schedule)),
        ..Action::default()
    }
}
