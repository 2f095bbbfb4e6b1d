//! Renders the store's active alarms.

use maud::html;

use super::frame::{check_access, render};
use crate::console::context::Context;
use crate::console::data::cluster_report::{members, named};
use crate::console::html::{badge, card, empty};
use crate::console::pages::PageResult;
use crate::state::with_deadline;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    check_access(&context)?;
    let alarms = match context.app.kv.inspect() {
        Some(store) => with_deadline(store.alarms()).await?,
        None => Vec::new(),
    };
    let members =
        if alarms.is_empty() { Vec::new() } else { members(&context.app).await.unwrap_or_default() };
    let content = html! {
        @if alarms.is_empty() { (empty("No alarm is active. To check from a script:", "metactl alarm list")) }
        ul.items {
            @for alarm in &alarms {
                @let (kind, replica) = named(alarm, &members);
                li { span { (kind.describe(&replica)) } (badge(alarm.kind)) }
            }
        }
    };
    Ok(render(&context, "Alarms", card("alarms", "Alarms", html! {}, content)))
}
