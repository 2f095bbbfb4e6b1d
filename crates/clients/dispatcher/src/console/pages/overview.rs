//! Renders the overview: the verdict, unhealthy deployments, what waits and why, runs over time, and the replicas.

use std::cmp::Reverse;

use axum::Extension;
use maud::{Html, html};
use records::deployments::Status;
use records::health::ClusterVerdict;
use records::index::is_trusted;
use records::keys::{DeploymentKey, FlinkApplicationKey};
use records::listing::{Kind, Order, Query};
use records::record::JobState;
use records::{Scope, nodes};
use rest_types::FlinkClusters;

use super::PageResult;
use crate::console::context::Context;
use crate::console::data::active_jobs::ActiveJobs;
use crate::console::data::cluster_report::{HealthCache, Report};
use crate::console::data::run_counts::{self, PERIODS};
use crate::console::data::search;
use crate::console::html::format::{ago, bytes, count, number, printable};
use crate::console::html::{Page, Section, Tone, badge, callout, card, chart, empty, meter, table, tabs};
use crate::error::ApiError;
use crate::state::Freshness;

/// The most rows in the lists of unhealthy deployments, of waits and of failures.
const SHOWN: usize = 5;

/// The work in progress.
struct Load {
    jobs: ActiveJobs,
    /// The deployments that have no job and cannot start one, each with the reason.
    blocked: Vec<(String, String)>,
    slots: u64,
    free_slots: u64,
    nodes: usize,
    dispatchers: usize,
}

pub(in crate::console) async fn show(
    context: Context,
    Extension(health): Extension<HealthCache>,
) -> PageResult {
    let report = health.report(&context.app).await?;
    let work = if report.is_readable { Some(work(&context).await?) } else { None };
    let content = html! {
        header.page-head {
            h1 { "Overview" }
            @if context.may_submit() { a.button.primary href=(context.url("/ui/submit")) { "Submit a run" } }
        }
        (verdict(&report))
        @if let Some(work) = work { (work) }
        (card("replicas", "Replicas", html! {}, replicas(&report)))
    };
    Ok(Page::new(Section::Overview, "Overview", content).render(&context))
}

fn verdict(report: &Report) -> Html {
    let verdict = report.health.verdict;
    let title = match verdict {
        ClusterVerdict::Healthy => "The cluster is healthy",
        ClusterVerdict::Degraded => "The cluster is degraded",
        ClusterVerdict::NoQuorum => "The store has no quorum",
        _ => "The store is unavailable",
    };
    let reasons = html! {
        @if report.members.is_err() && !report.is_readable {
            p { "This dispatcher reaches no replica." }
        } @else if verdict != ClusterVerdict::Healthy {
            ul { @for reason in &report.health.reasons { li { (reason.text) } } }
        }
    };
    callout(Tone::of(verdict.as_str()), title, reasons)
}

async fn work(context: &Context) -> Result<Html, ApiError> {
    let load = load(context).await?;
    let (history, failures) = tokio::try_join!(history(context, &load), failures(context))?;
    let flink = flink_clusters(context).await;
    let waiting = load.jobs.waits.values().map(|wait| wait.count).sum::<usize>() + load.blocked.len();
    let used = load.slots.saturating_sub(load.free_slots);
    let tile = |name: &str, url: String, figure: u64, detail: Html| {
        html! { a.tile href=(url) { span { (name) } b { (number(figure)) } small { (detail) } } }
    };
    let oldest = load.jobs.waits.values().map(|wait| wait.oldest.job.admitted_at_ms).min();
    Ok(html! {
        (unhealthy_deployments(context))
        div #tiles .tiles {
            (tile("Running", context.url_with("/ui/runs", &[("state", "RUNNING")]), load.jobs.running as u64,
                html! { "of " (count(load.jobs.admitted_at_ms.len(), "active job")) }))
            (tile("Waiting", "#waits".into(), waiting as u64, html! {
                @if let Some(at) = oldest { "oldest from " (ago(at, context.now_ms)) }
                @else if waiting > 0 { "without a job yet" }
                @else { "no job waits" }
            }))
            (tile("Free slots", context.url("/ui/nodes"), load.free_slots,
                meter("Slots in use", used, load.slots, &format!("{} of {} used", number(used), number(load.slots)))))
            (tile("Nodes", context.url("/ui/nodes"), load.nodes as u64,
                html! { "and " (count(load.dispatchers, "dispatcher")) }))
        }
        div #problems .columns {
            (card("waits", "What is waiting, and why", html! {}, waits(context, &load)))
            (failures)
        }
        (history)
        @if let Some(flink) = flink { (flink) }
    })
}

/// Lists the deployments whose problems are newest. It reads the watch cache, and renders nothing if none has one.
fn unhealthy_deployments(context: &Context) -> Html {
    let cache = context.app.mirror.views().borrow().clone();
    let mut all = cache.all::<DeploymentKey>().unwrap_or_default();
    all.retain(|(_, record)| context.app.audience.shows(&record.value));
    let mut unhealthy: Vec<_> =
        all.iter().filter_map(|(key, record)| Some((&key.name, record.problems().first()?))).collect();
    unhealthy.sort_by_key(|(_, problem)| Reverse(problem.since));
    let items = html! {
        ul.items {
            @for (name, problem) in unhealthy.iter().take(SHOWN) {
                li {
                    div {
                        a href=(context.deployment_url(name)) { (name) } " " (badge("unhealthy"))
                        p { (problem.kind.summary()) ": " (printable(problem.cause.as_bytes(), &[])) }
                    }
                    (ago(problem.since, context.now_ms))
                }
            }
        }
    };
    let aside = html! { a href=(context.url("/ui/deployments")) { (unhealthy.len()) " of " (count(all.len(), "deployment")) } };
    html! { @if !unhealthy.is_empty() { (card("unhealthy", "Unhealthy deployments", aside, items)) } }
}

/// Lists the session clusters. Returns nothing without any, or if the dispatcher's store user may not read their leaders.
async fn flink_clusters(context: &Context) -> Option<Html> {
    let view = context.app.fresh(FlinkClusters::scope().and_all::<FlinkApplicationKey>()).await.ok()?;
    let applications = view.keys::<FlinkApplicationKey>().ok()?;
    let mut clusters = FlinkClusters::of(&view).ok()?.clusters;
    clusters.retain(|cluster| applications.iter().all(|key| key.job.as_str() != cluster.id));
    let rows = html! {
        @for cluster in &clusters {
            tr {
                td { (cluster.id) }
                td.text { (cluster.leader.as_deref().unwrap_or("starting")) }
                td.nowrap { (ago(cluster.elected_at_ms, context.now_ms)) }
                td.wide { (cluster.version) }
            }
        }
    };
    let rows = table("Flink clusters", &["Cluster id", "Leading JobManager", "Elected", "~Version"], rows);
    (!clusters.is_empty()).then(|| card("flink", "Flink clusters", html! {}, rows))
}

async fn load(context: &Context) -> Result<Load, ApiError> {
    let live = context.app.live_jobs(Freshness::Linearizable).await?;
    let slots = live.slots()?;
    Ok(Load {
        jobs: ActiveJobs::of(&live, &context.app.audience, context.now_ms)?,
        blocked: blocked_deployments(context),
        slots: slots.values().map(|node| u64::from(node.slots)).sum(),
        free_slots: slots
            .values()
            .filter(|node| !node.closed)
            .map(|node| node.free.max(0).unsigned_abs())
            .sum(),
        nodes: slots.len(),
        dispatchers: nodes::live(live.view())?.iter().filter(|(_, node)| node.is_dispatcher()).count(),
    })
}

fn blocked_deployments(context: &Context) -> Vec<(String, String)> {
    let cache = context.app.mirror.views().borrow().clone();
    let mut all = cache.all::<DeploymentKey>().unwrap_or_default();
    all.retain(|(_, record)| {
        record.job().is_none()
            && record.status() != Status::Suspended
            && context.app.audience.shows(&record.value)
    });
    all.into_iter()
        .filter_map(|(key, record)| record.waits_for(&key.name).map(|reason| (key.name, reason)))
        .collect()
}

fn waits(context: &Context, load: &Load) -> Html {
    let mut groups: Vec<_> = load.jobs.waits.iter().collect();
    groups.sort_by_key(|(_, wait)| wait.oldest.job.admitted_at_ms);
    html! {
        @if groups.is_empty() && load.blocked.is_empty() { (empty("No job is waiting.", "")) }
        ul.items {
            @for (name, reason) in load.blocked.iter().take(SHOWN) {
                li { div { a href=(context.deployment_url(name)) { (name) } p { (reason) } } }
            }
            @for (reason, wait) in groups.iter().take(SHOWN) {
                li {
                    div {
                        a href=(context.job_url(&wait.oldest.id)) { (wait.oldest.job.trigger) }
                        @if wait.count > 1 { span.muted { " and " (number(wait.count as u64 - 1)) " more" } }
                        p { (reason) }
                    }
                    (ago(wait.oldest.job.admitted_at_ms, context.now_ms))
                }
            }
            @if groups.len() > SHOWN {
                li { a href=(context.url_with("/ui/runs", &[("state", "INITIALIZING")])) { (count(groups.len() - SHOWN, "more reason")) } }
            }
        }
    }
}

async fn failures(context: &Context) -> Result<Html, ApiError> {
    let mut query = Query::new(Kind::Jobs, Order::Newest);
    (query.limit, query.filter.state) = (SHOWN, Some(JobState::Failed));
    let page = search::page(&context.app, &query).await?;
    let all = html! { a href=(context.url_with("/ui/runs", &[("state", "FAILED")])) { "All failed runs" } };
    let content = html! {
        @if page.rows.is_empty() { (empty("No recent run has failed.", "")) }
        ul.items {
            @for row in &page.rows {
                li {
                    div {
                        a href=(context.job_url(&row.job_id)) { (row.trigger) }
                        p { (row.reason(&page.view, context.now_ms).unwrap_or_default()) }
                    }
                    (ago(row.admitted_at_ms(), context.now_ms))
                }
            }
        }
    };
    Ok(card("failures", "Recent failures", all, content))
}

async fn history(context: &Context, load: &Load) -> Result<Html, ApiError> {
    let wanted = context.params.text("period");
    let period = PERIODS.iter().find(|period| Some(period.id) == wanted.as_deref()).unwrap_or(&PERIODS[0]);
    let (buckets, status) = tokio::join!(
        run_counts::count(&context.app, period, context.now_ms, &load.jobs.admitted_at_ms),
        context.app.fresh(Scope::index_status())
    );
    let buckets = buckets?;
    let content = html! {
        @if !is_trusted(&status?)? {
            (empty("The chart needs the indexes, which a dispatcher is building.", ""))
        } @else if buckets.iter().all(|bucket| bucket.counts == [0; 4]) {
            (empty(&format!("No run was submitted in the last {}.", period.name), "metactl run submit --wait examples/hello.jar"))
        } @else {
            div.padded { (chart::runs::render(context, period, &buckets)) }
        }
    };
    let periods = PERIODS.iter().map(|it| (it.name, context.here_with("period", it.id), it.id == period.id));
    Ok(card("history", "Runs over time", tabs("Period", periods), content))
}

fn replicas(report: &Report) -> Html {
    // A replica may still remember a leader that has lost its quorum.
    let has_quorum = report.health.verdict != ClusterVerdict::NoQuorum;
    let members = match &report.members {
        Ok(members) if members.is_empty() => return empty("The store does not list its members.", ""),
        Ok(members) => members,
        Err(error) => return empty(error, "metactl endpoint health"),
    };
    let newest =
        members.iter().filter_map(|member| Some(member.status.as_ref().ok()?.applied)).max().unwrap_or(0);
    let rows = html! {
        @for member in members {
            tr {
                td.nowrap { (member.name) }
                @match &member.status {
                    Ok(status) => {
                        td { (badge(match status.leader.filter(|_| has_quorum) {
                            None => "no leader",
                            Some(leader) if leader == member.id => "leader",
                            Some(_) if member.is_voter => "follower",
                            Some(_) => "learner",
                        })) }
                        td.nowrap { @match newest - status.applied {
                            0 => "none",
                            1 => "1 entry",
                            lag => { (number(lag)) " entries" },
                        } }
                        @let usage = status.usage;
                        td { (meter("Quota in use", usage.used, usage.quota, &format!("{} of {}", bytes(usage.used), bytes(usage.quota)))) }
                        td.wide { (status.version) }
                    }
                    Err(error) => { td { (badge("unreachable")) } td.text colspan="2" { (error) } td.wide {} }
                }
                td.wide.muted { (member.url.as_deref().unwrap_or_default()) }
            }
        }
    };
    table("Replicas", &["Name", "State", "Lag", "Quota", "~Version", "~Address"], rows)
}
