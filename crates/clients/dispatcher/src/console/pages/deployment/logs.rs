//! Links to the logs of each process of a deployment's job.

use maud::{Html, html};
use records::JobId;
use records::record::{JobKind, JobState};

use crate::console::context::Context;
use crate::console::data::processes::Processes;
use crate::console::html::{badge, card, table};

/// Renders the card that lists the processes.
pub(super) fn render(context: &Context, processes: &Processes) -> Html {
    let Processes { id, job, task_managers } = processes;
    let is_in_session = job.kind == JobKind::SessionJob;
    let name = match job.is_application() {
        true => "jobmanager",
        false if is_in_session => "main()",
        false => "process",
    };
    let row = |name: &str, id: &JobId, state: JobState, node: Option<&str>, attempt: u32| {
        html! {
            tr {
                td.nowrap { a href={ (context.job_url(id)) "#output-card" } { (name) } }
                td { (badge(state.as_str())) }
                td { @if let Some(node) = node { a href=(context.node_url(node)) { (node) } } }
                td.wide { (attempt) }
            }
        }
    };
    let rows = html! {
        (row(name, id, job.state, job.attempts.last().map(|last| last.owner.node.as_str()), job.attempt))
        @for it in task_managers { (row(&it.name, &it.job, it.state, it.node.as_deref(), it.attempt)) }
    };
    let aside =
        html! { @if is_in_session { span.muted { "Flink's UI has the logs of the session cluster" } } };
    card("logs", "Logs", aside, table("Processes", &["Log of", "State", "Node", "~Attempt"], rows))
}
