//! Draws a job's attempts on a time axis, with one lane for each node.

use maud::{Html, html};
use records::history::{AttemptOutcome, AttemptSummary};

use super::format::{bytes, duration};
use super::state::{Tone, badge};
use super::widgets::table;
use crate::console::context::Context;

/// Renders the lanes from `start_ms` to `end_ms`, and a table with the same attempts.
pub(in crate::console) fn render(
    context: &Context,
    attempts: &[AttemptSummary],
    start_ms: u64,
    end_ms: u64,
) -> Html {
    let span = end_ms.saturating_sub(start_ms).max(1);
    // Clocks of nodes differ, so a time may be outside the axis.
    let percent = |at: u64| (at.saturating_sub(start_ms) as f64 * 100.0 / span as f64).min(100.0);
    let end_of = |attempt: &AttemptSummary| match attempt.outcome {
        AttemptOutcome::Running => Some(end_ms),
        _ => attempt.ended,
    };
    let mut nodes: Vec<&str> = Vec::new();
    for attempt in attempts {
        if !nodes.contains(&attempt.node.as_str()) {
            nodes.push(&attempt.node);
        }
    }
    let rows = html! {
        @for attempt in attempts.iter().rev() {
            tr id={ "attempt-" (attempt.number) } {
                td { a href={ (context.here_with("attempt", attempt.number.to_string())) "#output-card" } { "Attempt " (attempt.number) } }
                td { (badge(attempt.outcome.as_str())) }
                td.wide { a href=(context.node_url(&attempt.node)) { (attempt.node) } }
                td.wide.nowrap { @if let Some(end) = end_of(attempt) { (duration(end.saturating_sub(attempt.started))) } }
                td.wide.nowrap { @if let Some(peak) = attempt.usage.peak_memory_bytes { (bytes(peak)) } }
                td.wide.nowrap { @if let Some(time) = attempt.usage.cpu_time_ms { (duration(time)) } }
                td.wide.text { (attempt.cause.as_deref().unwrap_or_default()) }
            }
        }
    };
    html! {
        div.lanes {
            @for node in nodes {
                span { (node) }
                svg aria-hidden="true" height="24" {
                    @for attempt in attempts.iter().filter(|attempt| attempt.node == node) {
                        @let left = percent(attempt.started).min(99.0);
                        @let width = (percent(end_of(attempt).unwrap_or(attempt.started)) - left).max(1.0);
                        svg x={ (format!("{left:.2}")) "%" } width={ (format!("{width:.2}")) "%" } height="24" {
                            rect.(Tone::of(attempt.outcome.as_str()).class()) width="100%" height="24" rx="4" {}
                            text x="7" y="16" { "#" (attempt.number) " " (attempt.outcome.as_str()) }
                        }
                    }
                }
            }
            span {}
            div.scale { span { "submitted" } span { "+" (duration(span)) } }
        }
        (table("Attempts", &["Output of", "Outcome", "~Node", "~Duration", "~Peak memory", "~CPU time", "~Cause"], rows))
    }
}
