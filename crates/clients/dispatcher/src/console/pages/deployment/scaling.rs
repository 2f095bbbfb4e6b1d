//! Renders what the autoscaler makes of a deployment's job, and its last rescales.

use maud::{Html, html};
use records::progress::Sample;
use rest_types::DeploymentDetails;

use crate::console::context::Context;
use crate::console::html::format::ago;
use crate::console::html::{card, fact, table};

/// Renders nothing for a deployment that has neither an autoscaler nor a rescale.
pub(super) fn render(context: &Context, details: &DeploymentDetails, sample: Option<&Sample>) -> Html {
    let scaling = &details.scaling;
    if details.policy.autoscale.is_none() && scaling.decisions.is_empty() {
        return html! {};
    }
    let decisions = html! { @for decision in scaling.decisions.iter().rev() {
        tr {
            td.nowrap { (ago(decision.at, context.now_ms)) }
            td.nowrap { (decision.slots_before) " to " (decision.slots) }
            td { (decision.reason) }
        }
    } };
    let latest = sample.and_then(|sample| sample.autoscaler.as_deref());
    let content = html! {
        dl.facts {
            @if let Some(advice) = &scaling.advice {
                (fact(if advice.is_limit { "Limit" } else { "Recommendation" }, &advice.text))
            }
            @if let Some(latest) = latest { (fact("Last window", latest)) }
            (fact("Rescales", html! { (scaling.rescales) @if scaling.is_rescaling { ", one in progress" } }))
        }
        @if !scaling.decisions.is_empty() { (table("Recent rescales", &["Time", "Slots", "Reason"], decisions)) }
    };
    card("scaling", "Scaling", html! {}, content)
}
