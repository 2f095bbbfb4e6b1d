//! Renders the list of deployments, with the unhealthy ones first. Its filters are in the URL.

use std::collections::BTreeSet;

use maud::{Html, html};
use records::deployments::DeploymentHealth;
use rest_types::DeploymentRow;

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::{compact, duration, printable};
use crate::console::html::{Page, Paging, Section, Tone, badge, callout, empty, field, table};
use crate::services::deployments;

const COLUMNS: [&str; 7] = ["Name", "Health", "~State", "~In/s", "~Lag", "~Checkpoint age", "~Note"];
const HEALTHS: [DeploymentHealth; 4] = [
    DeploymentHealth::Unhealthy,
    DeploymentHealth::Pending,
    DeploymentHealth::Healthy,
    DeploymentHealth::Inactive,
];

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let mut list = deployments::list(&context.app).await?;
    let filter = Filter::of(&context);
    let form = filter.form(&context, &list.deployments);
    list.deployments.retain(|row| filter.admits(row));
    list.deployments.sort_by_key(|row| row.problems.is_empty());
    let paging = Paging::of(&context, "page", &list.deployments);
    let rows = html! { @for deployment in paging.rows { (row(&context, deployment)) } };
    let content = html! {
        header.page-head { h1 { "Deployments" } }
        (form)
        @if !list.unreadable.is_empty() {
            (callout(Tone::Bad, "Some records cannot be read", html! { p { (list.unreadable.join(", ")) ": run metactl doctor." } }))
        }
        section #deployments .card {
            @if list.deployments.is_empty() && filter.is_set() {
                (empty("No deployment matches.", ""))
            } @else if list.deployments.is_empty() {
                (empty("There is no deployment. Try:", "metactl deployment apply -f job.yaml"))
            } @else {
                (table("Deployments", &COLUMNS, rows))
                (paging.links)
            }
        }
    };
    Ok(Page::new(Section::Deployments, "Deployments", content).render(&context))
}

/// The conditions in the URL. An empty one admits every deployment.
struct Filter {
    name: String,
    health: String,
    team: String,
}

impl Filter {
    fn of(context: &Context) -> Self {
        let value = |name| context.params.text(name).unwrap_or_default().to_lowercase();
        Self { name: value("q"), health: value("health"), team: value("team") }
    }

    fn is_set(&self) -> bool {
        !(self.name.is_empty() && self.health.is_empty() && self.team.is_empty())
    }

    fn admits(&self, row: &DeploymentRow) -> bool {
        row.name.to_lowercase().contains(&self.name)
            && (self.health.is_empty() || row.health.is_some_and(|health| health.as_str() == self.health))
            && (self.team.is_empty() || row.team.as_ref() == Some(&self.team))
    }

    fn form(&self, context: &Context, all: &[DeploymentRow]) -> Html {
        let mut teams: BTreeSet<&str> = all.iter().filter_map(|row| row.team.as_deref()).collect();
        if !self.team.is_empty() {
            teams.insert(&self.team);
        }
        let select = |name: &str, chosen: &str, values: &[&str]| {
            html! {
                select name=(name) { option value="" { "any" } @for value in values { option selected[*value == chosen] { (value) } } }
            }
        };
        html! {
            form #filters .filters role="search" data-keep data-filters {
                (field("Search", "", html! { input type="search" name="q" value=(self.name) placeholder="Part of a name"; }))
                (field("Health", "", select("health", &self.health, &HEALTHS.map(DeploymentHealth::as_str))))
                @if !teams.is_empty() { (field("Team", "", select("team", &self.team, &Vec::from_iter(teams)))) }
                div.actions {
                    button { "Filter" }
                    @if self.is_set() { a.button href=(context.url("/ui/deployments")) { "Clear" } }
                }
            }
        }
    }
}

fn row(context: &Context, deployment: &DeploymentRow) -> Html {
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
