//! Renders the versions of all packages against the nodes that hold them.

use maud::{Html, html};
use records::keys::PackageKey;
use records::nodes::live_nodes;
use records::packages::{PackageHolder, PackageStatus, Sites};
use records::record::PackageOrigin;
use records::{PackageId, Rejection};

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::{bytes, count};
use crate::console::html::{Page, Paging, Section, badge, empty, field, package_parts, table};
use crate::state::Freshness;

/// The most nodes that get a column. With more, a package's own page lists them.
const MAX_COLUMNS: usize = 8;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let view = context.app.packages_and_nodes(Freshness::Linearizable).await?;
    let search = context.params.text("q").unwrap_or_default();
    let mut package_records = view.all::<PackageKey>()?;
    package_records.retain(|(key, package)| {
        matches!(package.origin, PackageOrigin::Icp | PackageOrigin::Register)
            && key.package.to_string().to_lowercase().contains(&search.to_lowercase())
    });
    package_records.sort_by(|(a, of_a), (b, of_b)| {
        (&a.package.name, of_b.created_at_ms).cmp(&(&b.package.name, of_a.created_at_ms))
    });
    let paging = Paging::of(&context, "page", &package_records);
    let mut nodes: Vec<String> = live_nodes(&view)?.into_iter().map(|(of, _)| of.node).collect();
    if nodes.len() > MAX_COLUMNS {
        nodes.clear();
    }
    let headings: Vec<String> = nodes.iter().map(|node| format!("~{node}")).collect();
    let columns = ["Package", "State", "~Size", "Copies", "~Used by"]
        .into_iter()
        .chain(headings.iter().map(String::as_str));
    let sites = Sites::of(&view)?;
    let rows = paging
        .rows
        .iter()
        .map(|(key, _)| Ok(row(&context, &key.package, &sites.status(&view, &key.package)?, &nodes)));
    let rows = rows.collect::<Result<Vec<Html>, Rejection>>()?;
    let content = html! {
        (package_parts::heading(&context))
        form #filters .filters role="search" data-keep data-filters {
            (field("Search", "", html! { input type="search" name="q" value=(search) placeholder="Name or version"; }))
            div.actions { button { "Filter" } }
        }
        section #packages .card {
            @if !rows.is_empty() {
                (table("Packages", &columns.collect::<Vec<_>>(), html! { @for row in rows { (row) } }))
                (paging.links)
            } @else if search.is_empty() {
                (empty("There are no packages yet. A package puts libraries on the class path of jobs. Try:",
                    "metactl icp create lib:1.0.0 examples/hello.jar"))
            } @else {
                (empty("No package matches.", ""))
            }
        }
    };
    Ok(Page::new(Section::Packages, "Packages", content).render(&context))
}

fn row(context: &Context, package_id: &PackageId, package: &PackageStatus, nodes: &[String]) -> Html {
    html! {
        tr id={ "package-" (package.op) } {
            td.name { a href=(context.package_url("/ui/packages", package_id)) { (package_id) } }
            td { (badge(package.status)) }
            td.wide.nowrap { (bytes(package.bytes)) }
            td { (package_parts::copies(package)) }
            td.wide {
                (PackageHolder::list(&package.held_by))
                @if !package.jobs.is_empty() { div.nowrap { (count(package.jobs.len(), "job")) } }
            }
            @for node in nodes {
                td.wide {
                    @match package.nodes.iter().find(|copy| copy.node == *node) {
                        Some(copy) => (package_parts::copy(package, copy)),
                        None => span.muted { "no copy" },
                    }
                }
            }
        }
    }
}
