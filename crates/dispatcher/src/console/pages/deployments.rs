//! Renders the list of deployments, with the unhealthy ones first.

use maud::{Markup, html};
use rest_model::DeploymentRow;

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::{compact, duration, printable};
use crate::console::html::{Page, Paging, Section, Tone, badge, callout, empty, table};
use crate::services::deployments;

const COLUMNS: [&str; 7] = ["Name", "Health", "~State", "~In/s", "~Lag", "~Checkpoint age", "~Note"];

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let mut list = deployments::list(&context.app).await?;
    list.deployments.sort_by_key(|row| row.problems.is_empty());
    let paging = Paging::of(&context, "page", &list.deployments);
    let rows = html! { @for deployment in paging.rows { (row(&context, deployment)) } };
    let content = html! {
        header.page-head { h1 { "Deployments" } }
        @if !list.unreadable.is_empty() {
            (callout(Tone::Bad, "Some records cannot be read", html! { p { (list.unreadable.join(", ")) ": run metactl doctor." } }))
        }
        section #deployments .card {
            @if list.deployments.is_empty() {
                (empty("There is no deployment. Try:", "metactl deployment apply -f job.yaml"))
            } @else {
                (table("Deployments", &COLUMNS, rows))
                (paging.links)
            }
        }
    };
    Ok(Page::new(Section::Deployments, "Deployments", content).render(&context))
}

fn row(context: &Context, deployment: &DeploymentRow) -> Markup {
    let problem = deployment.problems.first().map(|problem| problem.describe(context.now_ms));
    let note = problem.as_ref().or(deployment.waiting.as_ref()).or(deployment.failure.as_ref());
    let note = printable(note.and_then(|note| note.lines().next()).unwrap_or_default().as_bytes(), &[]);
    let totals = deployment.totals.clone().unwrap_or_default();
    let figures = [
        totals.records_in_per_second.map(compact),
        totals.lag_records.map(|lag| compact(lag as f64)),
        totals.checkpoint_age_ms.map(duration),
    ];
    html! {
        tr id={ "deployment-" (deployment.name) } {
            td.name {
                a href=(context.deployment_url(&deployment.name)) { (deployment.name) }
                small {
                    (deployment.engine) " · generation " (deployment.generation)
                    @if let Some(user) = deployment.owner() { " · " bdi { (user) } }
                }
                small.narrow { (deployment.status.as_str().to_ascii_lowercase()) @if !note.is_empty() { " · " (note) } }
            }
            td { @if let Some(health) = deployment.health { (badge(health.as_str())) } }
            td.wide { (badge(deployment.status.as_str())) }
            @for figure in figures {
                td.wide.nowrap { @if let Some(figure) = figure { (figure) } @else { span.muted { "–" } } }
            }
            td.wide.text { (note) }
        }
    }
}
