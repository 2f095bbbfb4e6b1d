//! Renders how a deployment's job progresses: its health, and plots of its samples.

use maud::{Html, html};
use records::deployments::{DeploymentHealth, Status};
use records::progress::Totals;
use rest_types::{DeploymentMetrics, DeploymentRow};

use crate::console::context::Context;
use crate::console::html::chart::lines::{self, Plot, Unit, Window};
use crate::console::html::format::{ago, bytes, count, printable, utc};
use crate::console::html::{Tone, callout, card, empty, tabs};

/// The name in URLs, the name for users and the length of each period. The first is the default.
const PERIODS: [(&str, &str, u64); 2] = [("1h", "1 hour", 3_600_000), ("10m", "10 minutes", 600_000)];

const NOT_REPORTED: &str = "Flink has not reported this yet";

const PLOTS: [Plot; 7] = [
    Plot {
        id: "records",
        title: "Records",
        unit: Unit::PerSecond,
        series: &[("in", |it| it.records_in_per_second), ("out", |it| it.records_out_per_second)],
        absent: NOT_REPORTED,
    },
    Plot {
        id: "lag",
        title: "Lag",
        unit: Unit::Count,
        series: &[("unread records", |it| Some(it.lag_records? as f64))],
        absent: "No source reports its lag",
    },
    Plot {
        id: "watermark",
        title: "Watermark",
        unit: Unit::Millis,
        series: &[("delay", |it| Some(it.watermark_delay_ms? as f64))],
        absent: "The job has no watermarks",
    },
    Plot {
        id: "checkpoints",
        title: "Checkpoint",
        unit: Unit::Millis,
        series: &[
            ("age", |it| Some(it.checkpoint_age_ms? as f64)),
            ("duration", |it| Some(it.checkpoint_duration_ms? as f64)),
        ],
        absent: "No checkpoint has completed",
    },
    Plot {
        id: "load",
        title: "Load",
        unit: Unit::Ratio,
        series: &[("busy", |it| it.busy), ("backpressured", |it| it.backpressured)],
        absent: NOT_REPORTED,
    },
    Plot {
        id: "slots",
        title: "Slots",
        unit: Unit::Count,
        series: &[("used", |it| it.slots.map(f64::from)), ("needed", |it| it.needed_slots.map(f64::from))],
        absent: NOT_REPORTED,
    },
    Plot {
        id: "restarts",
        title: "Restarts",
        unit: Unit::Count,
        series: &[("inside Flink", |it| Some(it.restarts? as f64))],
        absent: NOT_REPORTED,
    },
];

/// Renders the verdict, with each problem, what the deployment waits for, and its last failure.
pub(super) fn health(context: &Context, row: &DeploymentRow) -> Html {
    let (tone, title) = match row.health {
        Some(DeploymentHealth::Unhealthy) => (Tone::Bad, "The deployment is unhealthy".to_owned()),
        _ if row.status == Status::Blocked => (Tone::Bad, "The deployment is blocked".to_owned()),
        _ if row.waiting.is_some() => (Tone::Waiting, "The deployment is waiting".to_owned()),
        Some(DeploymentHealth::Healthy) if row.failure.is_some() => {
            (Tone::Warning, "The deployment is healthy after a failure".to_owned())
        }
        Some(DeploymentHealth::Healthy) => (Tone::Good, "The deployment is healthy".to_owned()),
        _ => {
            let state = row.status.as_str().to_ascii_lowercase().replace('-', " ");
            let tone = if row.failure.is_some() { Tone::Warning } else { Tone::of(row.status.as_str()) };
            (tone, format!("The deployment is {state}"))
        }
    };
    let is_new = |text: &&String| row.problems.iter().all(|problem| !problem.cause.contains(text.trim()));
    let content = html! {
        @for problem in &row.problems {
            div.finding {
                p { strong { (problem.kind.summary()) } " since " (utc(problem.since)) " (" (ago(problem.since, context.now_ms)) ")" }
                code { (printable(problem.cause.as_bytes(), &[])) }
            }
        }
        @if let Some(reason) = row.waiting.as_ref().filter(is_new) { p { (reason) } }
        @if let Some(failure) = row.failure.as_ref().filter(is_new) {
            p { "The last failure:" }
            pre tabindex="0" { (failure) }
        }
    };
    callout(tone, &title, content)
}

/// Renders the card with the plots of the period that the URL names.
pub(super) fn plots(context: &Context, metrics: &DeploymentMetrics) -> Html {
    let current = metrics.sample.as_ref().map(|sample| &sample.totals);
    let missing = || format!("There is no recent sample: {}.", metrics.deployment.why_not_sampled());
    if metrics.history.is_empty() {
        return card("metrics", "Metrics", html! {}, empty(&missing(), ""));
    }
    let wanted = context.params.text("period");
    let (chosen, _, length_ms) =
        PERIODS.into_iter().find(|(id, ..)| Some(*id) == wanted.as_deref()).unwrap_or(PERIODS[0]);
    let periods = PERIODS.map(|(id, name, _)| (name, context.here_with("period", id), id == chosen));
    let window = Window::new(&metrics.history, current, length_ms, context.now_ms);
    let content = html! {
        div.plots { @for plot in &PLOTS { (lines::render(plot, &window)) } }
        p.pager { span.muted {
            @if let Some(totals) = current { (footnote(context, totals)) } @else { (missing()) }
        } }
    };
    card("metrics", "Metrics", tabs("Period", periods), content)
}

fn footnote(context: &Context, totals: &Totals) -> Html {
    html! {
        "Sampled " (ago(totals.at, context.now_ms))
        @if let Some(size) = totals.checkpoint_size_bytes { " · checkpoint size " (bytes(size)) }
        @if let Some(failed) = totals.failed_checkpoints { " · " (count(failed as usize, "failed checkpoint")) }
    }
}
