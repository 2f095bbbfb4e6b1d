//! Implements `metactl doctor --production`: checks the items of docs/operate/production.md that a program can.

use std::path::Path;

use backup::newest_of_cluster;
use ctl_client::{
    cli::Globals,
    client::{RawStore, quorum::Census},
    exit::{CommandResult, FAILED, Failure, OK},
    show,
};
use installer::{setup::Kind, site::Site};
use records::View;
use records::frozen::reject_if_frozen;
use records::keys::{FrozenKey, JobKey, JobOwnerKey, NodeDrainKey, NodeKey};
use records::nodes::{departed, departures_scope, is_draining, live_nodes};
use records::record::{Capability, Node, Resources};
use serde_json::json;

use super::hosts::{Hosts, Unread};
use super::layout;
use crate::commands::cluster::{SecuritySummary, versions};

/// A daily backup, and the time that it may take.
const MAX_BACKUP_AGE_MS: u64 = 26 * 3_600_000;
/// The most nodes that a problem names.
const MAX_NAMES: usize = 5;

/// The items about jobs.
const NODE_ITEMS: [&str; 4] = ["capacity", "isolation", "limits", "ports"];

/// The result of one item of the checklist.
enum Verdict {
    Holds,
    /// What is wrong, and the remedy.
    Fails(String),
    /// Why the item does not apply to this cluster.
    Skipped(&'static str),
}

impl From<Option<String>> for Verdict {
    fn from(problem: Option<String>) -> Self {
        problem.map_or(Self::Holds, Self::Fails)
    }
}

impl From<&Unread> for Verdict {
    fn from(unread: &Unread) -> Self {
        match unread {
            Unread::NotManaged => Self::Skipped(unread.reason()),
            Unread::NoDirectory | Unread::StartScripts => Self::Fails(not_checked(unread.reason())),
        }
    }
}

pub(super) async fn run(globals: &Globals, store: &RawStore, backups: Option<&Path>) -> CommandResult {
    globals.client().sync_clock().await;
    let view = records::live::load(
        store,
        departures_scope().and_all::<NodeDrainKey>().and_all::<JobOwnerKey>().and_all::<FrozenKey>(),
    )
    .await?;
    let census = Census::take(globals).await?;
    let summary = SecuritySummary::collect(globals, store, &census, &view).await?;
    let installation = Site::of_context(globals);
    let listed: Option<Vec<String>> = installation.as_ref().map(|(_, processes)| {
        processes.iter().filter(|it| it.kind != Kind::Replica).map(|it| it.name.clone()).collect()
    });
    let hosts = Hosts::visit(installation);
    let frozen =
        reject_if_frozen(&view).err().map(|_| not_checked("the cluster is frozen, so no node is registered"));
    let is_store_only = frozen.is_none() && has_only_replicas(&view, listed.as_deref())?;
    let unseen = if is_store_only { None } else { frozen.clone().or(unregistered(&view, listed)?) };
    // A problem is worth naming even if some nodes could not be checked.
    let or_unseen = |problem: Option<String>| Verdict::from(problem.or_else(|| unseen.clone()));
    let isolation =
        on_nodes(&view, lacks_isolation, "jobs are not fully isolated", "metactl cluster status says why")?;
    let limits = on_nodes(
        &view,
        lacks_limits,
        "no control group limits the jobs",
        "use the shipped unit, on a host whose /sys/fs/cgroup/cgroup.controllers has cpu and memory",
    )?;
    let layout = if is_store_only { store_layout(&census, &view)? } else { layout(&census, &view)? };
    let ports = match ports(&view, &hosts)? {
        Verdict::Holds => or_unseen(None),
        other => other,
    };
    let mut items = [
        ("layout", frozen.clone().or(layout).into()),
        ("capacity", frozen.or(capacity(&view)?).into()),
        ("security", or_unseen(security(&summary, is_store_only))),
        (
            "certificates",
            or_unseen(summary.expiries((show::now_ms() / 1000).cast_signed()).into_iter().next()),
        ),
        ("isolation", or_unseen(isolation)),
        ("limits", or_unseen(limits)),
        ("ports", ports),
        ("versions", or_unseen(mixed_versions(&census, &view)?)),
        ("backups", backup(&census, backups).into()),
        ("configs", hosts.as_ref().map_or_else(Verdict::from, configs)),
    ];
    for (_, verdict) in items.iter_mut().filter(|(item, _)| is_store_only && NODE_ITEMS.contains(item)) {
        *verdict = Verdict::Skipped("the cluster has no nodes");
    }
    print(globals, &items)?;
    Ok(if items.iter().any(|(_, verdict)| matches!(verdict, Verdict::Fails(_))) { FAILED } else { OK })
}

fn print(globals: &Globals, items: &[(&str, Verdict)]) -> std::io::Result<()> {
    if globals.json() {
        let rows = items.iter().map(|(item, verdict)| match verdict {
            Verdict::Holds => json!({ "item": item, "problem": null }),
            Verdict::Fails(problem) => json!({ "item": item, "problem": problem }),
            Verdict::Skipped(reason) => json!({ "item": item, "problem": null, "skipped": reason }),
        });
        return show::json_line(&json!({ "checklist": rows.collect::<Vec<_>>() }));
    }
    items.iter().try_for_each(|(item, verdict)| match verdict {
        Verdict::Holds => show::line(format_args!("ok      {item}")),
        Verdict::Fails(problem) => show::line(format_args!("FAILED  {item}: {}", show::one_line(problem))),
        Verdict::Skipped(reason) => show::line(format_args!("skipped {item}: {reason}")),
    })
}

/// True if the cluster is the metastorage alone. `listed` has the other processes of the cluster directory, if there is one.
fn has_only_replicas(view: &View, listed: Option<&[String]>) -> Result<bool, Failure> {
    let expects_none = match listed {
        Some(listed) => listed.is_empty(),
        None => departed(view)?.is_empty() && view.all::<JobKey>()?.is_empty(),
    };
    Ok(expects_none && view.keys::<NodeKey>()?.is_empty())
}

fn not_checked(reason: &str) -> String {
    format!("not checked: {reason}")
}

/// Names the dispatchers and nodes that belong to the cluster, and whose records therefore say nothing.
fn unregistered(view: &View, listed: Option<Vec<String>>) -> Result<Option<String>, Failure> {
    let mut missing = match listed {
        Some(listed) => listed,
        None => departed(view)?.into_iter().filter(|(_, seen)| !seen.stopped).map(|(name, _)| name).collect(),
    };
    let registered = view.keys::<NodeKey>()?;
    missing.retain(|name| registered.iter().all(|key| key.node != *name));
    if let Some(names) = enumerate(missing) {
        return Ok(Some(not_checked(&format!("there is no registration of {names}"))));
    }
    Ok(live_nodes(view)?.is_empty().then(|| not_checked("no node is registered")))
}

fn configs(hosts: &Hosts) -> Verdict {
    let problem =
        |names| format!("only the host has the config of {names}: save it with metactl cluster push");
    match hosts.unsaved_configs() {
        Ok(unsaved) => enumerate(unsaved).map(problem).into(),
        Err(reason) => Verdict::Fails(not_checked(&reason)),
    }
}

/// A running process keeps the ports that it got before its node had the range.
fn ports(view: &View, hosts: &Result<Hosts, Unread>) -> Result<Verdict, Failure> {
    let without_range =
        on_nodes(view, lacks_port_range, "Flink listens on any port", "set engine.flink.listen-range")?;
    let jobs = view.all::<JobKey>()?;
    if without_range.is_some()
        || !jobs.iter().any(|(_, job)| job.is_application() && !job.state.is_terminal())
    {
        return Ok(without_range.into());
    }
    let outside = match hosts.as_ref().map(Hosts::jobs_outside_range) {
        Ok(Ok(outside)) => outside,
        Ok(Err(reason)) => return Ok(Verdict::Fails(not_checked(&reason))),
        Err(unread) => return Ok(unread.into()),
    };
    let find = |id: &str| jobs.iter().find(|(key, _)| key.job.as_str() == id).map(|(_, job)| job);
    let describe = |id: String| {
        let id = find(&id).and_then(|job| job.task_manager()).map_or(id, |own| own.application.to_string());
        match find(&id).and_then(|job| job.membership.clone()) {
            Some(member) => format!("deployment {}", member.deployment),
            None => format!("job {id}"),
        }
    };
    let names = enumerate(outside.into_iter().map(describe).collect());
    Ok(names.map(|names| format!("running processes listen outside the range: restart {names}")).into())
}

/// Joins the first names, and counts the others. Returns `None` for no name.
fn enumerate(mut names: Vec<String>) -> Option<String> {
    names.sort();
    names.dedup();
    if names.len() > MAX_NAMES {
        let others = names.split_off(MAX_NAMES).len();
        names.push(format!("and {others} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

fn layout(census: &Census, view: &View) -> Result<Option<String>, Failure> {
    let survives = layout::survival(census, view)?.is_some_and(|survival| survival.survives_any_host());
    let problem = "the failure of one host can stop the cluster: run replicas on three hosts, dispatchers on two, and nodes on two";
    Ok((!survives).then(|| problem.to_owned()))
}

fn store_layout(census: &Census, view: &View) -> Result<Option<String>, Failure> {
    let survives =
        layout::placement(census, view)?.is_some_and(|placement| placement.tolerated_by_store() > 0);
    let problem = "the failure of one host can stop the store: run replicas on three hosts, and start those that are down";
    Ok((!survives).then(|| problem.to_owned()))
}

/// Compares sums, so it does not see that the free capacity may be spread too thinly for one large job.
fn capacity(view: &View) -> Result<Option<String>, Failure> {
    let mut owners = view.all::<JobOwnerKey>()?;
    // A standby JobManager yields its capacity to the jobs of a lost node.
    owners.retain(|(key, _)| {
        let job = view.readable(&JobKey::new(&key.job)).ok().flatten();
        !job.is_some_and(|job| job.kind.is_standby())
    });
    let used = owners.iter().map(|(_, owner)| owner.demand()).fold(Resources::default(), Resources::plus);
    let mut open = Vec::new();
    for (id, node) in live_nodes(view)? {
        if !is_draining(view, &id.node)? {
            open.push((id.node, node.capacity()));
        }
    }
    Ok(shortage(used, &open))
}

fn shortage(used: Resources, nodes: &[(String, Resources)]) -> Option<String> {
    if nodes.len() < 2 {
        return Some("fewer than two nodes take jobs: add or uncordon a node".to_owned());
    }
    let total = nodes.iter().map(|(_, capacity)| *capacity).fold(Resources::default(), Resources::plus);
    let mut without_one = nodes.iter().map(|(name, capacity)| (name, total.minus(*capacity)));
    let (name, rest) = without_one.find(|(_, rest)| !used.fits_in(*rest))?;
    Some(format!("the running jobs take {used}, and the nodes besides {name} have {rest}: add a node"))
}

fn security(summary: &SecuritySummary, is_store_only: bool) -> Option<String> {
    if !summary.is_secured() {
        return Some(format!("the cluster is {}: set security.enable on every process", summary.verdict()));
    }
    let problem = "one node's certificate can obtain the secrets of all jobs: set security.node-identity on every process";
    (!is_store_only && !summary.has_node_identity()).then(|| problem.to_owned())
}

fn on_nodes(
    view: &View,
    fails: fn(&Node) -> bool,
    problem: &str,
    remedy: &str,
) -> Result<Option<String>, Failure> {
    let failing = live_nodes(view)?.into_iter().filter(|(_, node)| fails(node));
    let names = enumerate(failing.map(|(id, _)| id.node).collect());
    Ok(names.map(|names| format!("{problem} on {names}: {remedy}")))
}

fn lacks_isolation(node: &Node) -> bool {
    !node.security.secured || node.isolation_warning.is_some()
}

fn lacks_limits(node: &Node) -> bool {
    let enforcement = &node.offer.enforcement;
    !(enforcement.memory.starts_with("cgroup") && enforcement.cpu.starts_with("cgroup"))
}

fn lacks_port_range(node: &Node) -> bool {
    let capabilities = &node.capabilities;
    capabilities.contains(Capability::FLINK_APPLICATIONS) && !capabilities.contains(Capability::PORT_RANGE)
}

fn mixed_versions(census: &Census, view: &View) -> Result<Option<String>, Failure> {
    let all: Vec<String> = versions(census, view)?.into_keys().collect();
    Ok((all.len() > 1).then(|| format!("the processes run {}: complete the upgrade", all.join(" and "))))
}

fn backup(census: &Census, location: Option<&Path>) -> Option<String> {
    let Some(location) = location else {
        return Some("not checked: name their location with --backups".to_owned());
    };
    let ids = census
        .members
        .iter()
        .filter_map(|(_, status)| Some(status.as_ref().ok()?.header.as_ref()?.cluster_id));
    let Some(id) = ids.max().filter(|id| *id != 0) else {
        return Some(
            "not checked: only a replica reports the cluster's id; use the administrator's context"
                .to_owned(),
        );
    };
    match newest_of_cluster(location, id) {
        Ok(Some(newest)) => date_problem(newest.created_ms, newest.age_ms(show::now_ms())),
        Ok(None) => Some(format!(
            "{} has no complete backup of this cluster, whose id is {id:x}: save one",
            location.display()
        )),
        Err(failure) => Some(failure.to_string()),
    }
}

fn date_problem(created_ms: u64, age_ms: Option<u64>) -> Option<String> {
    let remedy = match age_ms {
        Some(age_ms) if age_ms <= MAX_BACKUP_AGE_MS => return None,
        Some(_) => ": check metastore-backup.timer",
        None => ", which is in the future: correct the clock that is wrong, and save a backup",
    };
    Some(format!("the newest complete backup is of {}{remedy}", show::time(created_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_jobs_must_fit_without_the_largest_node() {
        let nodes = [("small", 4), ("large", 16), ("medium", 8)]
            .map(|(name, gib)| (name.to_owned(), Resources::new(8, gib << 30, 8000)));
        assert_eq!(shortage(Resources::new(16, 12 << 30, 0), &nodes), None);
        assert!(shortage(Resources::new(1, 13 << 30, 0), &nodes).unwrap().contains("besides large"));
        assert!(shortage(Resources::default(), &nodes[..1]).is_some());
    }
}
