//! Renders the list of deployments.

use maud::{Markup, html};
use rest_model::DeploymentRow;

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::{Page, Paging, Section, Tone, badge, callout, empty, table};
use crate::services::deployments;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let list = deployments::list(&context.app).await?;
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
                (table("Deployments", &["Name", "State", "Generation", "~Engine", "~Owner", "~Note"], rows))
                (paging.links)
            }
        }
    };
    Ok(Page::new(Section::Deployments, "Deployments", content).render(&context))
}

fn row(context: &Context, deployment: &DeploymentRow) -> Markup {
    let note = deployment.waiting.as_deref().or(deployment.failure.as_deref()).unwrap_or_default();
    html! {
        tr id={ "deployment-" (deployment.name) } {
            td.name { a href=(context.deployment_url(&deployment.name)) { (deployment.name) } }
            td { (badge(deployment.status.as_str())) }
            td { (deployment.generation) }
            td.wide { (deployment.engine) }
            td.wide { bdi { (deployment.created_by.as_deref().unwrap_or_default()) } }
            td.wide { (note.lines().next().unwrap_or_default()) }
        }
    }
}
