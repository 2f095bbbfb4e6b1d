//! Finds the reasons for a verdict, and words them.
//!
//! A node's disk is full if its `work-dir` has less than `icp.min-free`, has no inodes, or is read-only. It then takes
//! no jobs and no JARs, so a JAR may have only one copy. A reconciler is failing after 10 s of failures while
//! the store responds; only an admin gets its error. Flink is unreachable if a node gets no job list within 1.5 s.

use std::collections::BTreeMap;

use cluster_clock::Agreement;

use super::{Alarm, MAX_REASONS_PER_KIND, Observed, Quorum, Reason, ReasonKind};
use crate::frozen::reject_if_frozen;
use crate::keys::NodeKey;
use crate::nodes;
use crate::nodes::failing::FailingReconcilers;
use crate::packages::packages_without_pins;
use crate::record::Role;
use crate::rejection::Rejection;
use crate::time::rfc3339;
use crate::view::View;

pub(super) fn of_store(observed: &Observed, quorum: Quorum) -> Vec<Reason> {
    // A CORRUPT alarm explains why a majority serves no read.
    let is_explained =
        quorum.all_respond() && observed.alarms.iter().any(|(alarm, _)| *alarm == Alarm::Corrupt);
    let summary =
        (!quorum.is_healthy() && !is_explained).then(|| general(ReasonKind::Quorum, quorum.detail()));
    let down = observed.replicas.iter().filter_map(|replica| {
        Some((replica.name.clone(), format!("replica {} is down: {}", replica.name, replica.error.as_ref()?)))
    });
    let alarms = observed.alarms.iter().map(|(alarm, replica)| (replica.clone(), alarm.describe(replica)));
    let unknown_alarms = observed
        .alarms_error
        .as_ref()
        .map(|error| general(ReasonKind::Alarm, format!("failed to read the alarms of the store: {error}")));
    let down = bounded(ReasonKind::ReplicaDown, down, "replicas are down");
    let stuck = observed.replicas.iter().filter_map(|replica| {
        let text = format!("replica {} is not serving: {}", replica.name, replica.problem.as_ref()?);
        Some((replica.name.clone(), text))
    });
    let stuck = bounded(ReasonKind::ReplicaNotServing, stuck, "replicas are not serving");
    let damage = observed.replicas.iter().filter_map(|it| Some((it.name.clone(), it.describe_damage()?)));
    let damage = bounded(ReasonKind::DiskDamage, damage, "replicas have damaged records");
    let replaced = observed.replaced_hosts.iter().map(|host| {
        let text =
            format!("the replaced {host} has tried to connect: disable the units on that host, and wipe it");
        (host.clone(), text)
    });
    let replaced = bounded(ReasonKind::ReplacedHost, replaced, "replaced replicas have tried to connect");
    summary
        .into_iter()
        .chain(down)
        .chain(stuck)
        .chain(damage)
        .chain(replaced)
        .chain(bounded(ReasonKind::Alarm, alarms, "alarms"))
        .chain(unknown_alarms)
        .collect()
}

/// Returns a reason for each process whose clock is wrong, and one if no clock is known to be right.
pub fn of_clocks(clocks: &Agreement) -> Vec<Reason> {
    let kind = ReasonKind::WrongClock;
    let split = "no majority of the hosts agrees on the time, so dates and due times may follow a wrong clock: check the \
                 time service of every host";
    let (reference, remedy) = match clocks.is_split {
        true => ("the cluster's time", ""),
        false => ("most hosts", ": correct it, and check that host's time service"),
    };
    let wrong = clocks.wrong.iter().map(|clock| Reason {
        kind,
        subject: Some(clock.voter.name.clone()),
        text: format!("{clock}, compared with {reference}{remedy}"),
    });
    let unlisted = format!("{} more clocks are wrong: see metastore_clock_offset_seconds", clocks.unlisted);
    let split = clocks.is_split.then(|| general(kind, split.to_owned()));
    split.into_iter().chain(wrong).chain((clocks.unlisted > 0).then(|| general(kind, unlisted))).collect()
}

pub(super) fn of_nodes(observed: &Observed, view: &View) -> Result<Vec<Reason>, Rejection> {
    // No process can register in a frozen cluster, so their absence is no further reason.
    if let Err(frozen) = reject_if_frozen(view) {
        return Ok(vec![general(ReasonKind::Frozen, frozen.text)]);
    }
    let lost = nodes::departed(view)?.into_iter().filter(|(_, seen)| !seen.stopped).map(|(node, seen)| {
        let role = if seen.roles.contains(&Role::Dispatcher) { "dispatcher" } else { "node" };
        let time = seen.left_at_ms.map(|at| format!(" at {}", rfc3339(at))).unwrap_or_default();
        let text = format!(
            "{role} {node} left{time} without a clean stop: start it, or run metactl node forget {node}"
        );
        (node, text)
    });
    let mut reasons =
        bounded(ReasonKind::NodeLost, lost, "nodes are lost: see metactl node list --state lost");
    let live = view.all::<NodeKey>()?;
    // If every record was deleted, only their clocks' votes tell such a cluster from a store that has no jobs.
    if observed.clocks.members > 0 && live.is_empty() && nodes::departed(view)?.is_empty() {
        let text = "dispatchers or nodes are running, but none is registered: check their logs, and restore a \
                    backup if Metastore's records were deleted";
        reasons.push(general(ReasonKind::NotRegistered, text.to_owned()));
    }
    let full = live.iter().filter_map(|(key, node)| {
        let text =
            format!("node {} cannot store packages or output: {}", key.node, node.disk_problem.as_deref()?);
        Some((key.node.clone(), text))
    });
    reasons.extend(bounded(ReasonKind::NodeDiskFull, full, "nodes have a full disk"));
    if !live.is_empty() && !live.iter().any(|(_, node)| node.runs_jobs()) {
        let text = "no node is alive: start a jobmaster or set single.enable=false";
        reasons.push(general(ReasonKind::NoLiveNode, text.to_owned()));
    }
    Ok(reasons)
}

pub(super) fn of_reconcilers(observed: &Observed, view: &View) -> Vec<Reason> {
    let failing = FailingReconcilers::of(view);
    let found = failing.iter().map(|failing| {
        let error = observed.reconciler_errors.get(&(failing.node.clone(), failing.name.clone()));
        (failing.node.clone(), failing.describe(error.map(String::as_str)))
    });
    bounded(ReasonKind::ReconcilerFailing, found, "reconcilers keep failing: see metactl doctor")
}

pub(super) fn of_packages(view: &View) -> Result<Vec<Reason>, Rejection> {
    if reject_if_frozen(view).is_err() {
        return Ok(Vec::new());
    }
    let lost =
        packages_without_pins(view)?.into_iter().filter(|package| package.status == "LOST").map(|package| {
            let offline = package.nodes.iter().filter(|copy| !copy.alive && copy.status == "PRESENT");
            let remedy = match offline.map(|copy| copy.node.as_str()).next() {
                Some(node) => format!("start a node that has one, such as {node}"),
                None => "restore it with metactl icp create or import".to_owned(),
            };
            let package_id = format!("{}:{}", package.name, package.version);
            let text = format!("package {package_id} is LOST: no live node has an intact copy; {remedy}");
            (package_id, text)
        });
    Ok(bounded(ReasonKind::PackageLost, lost, "packages are LOST: see metactl icp list"))
}

/// Returns one reason for each Flink cluster, however many nodes fail to reach it.
pub(super) fn of_flink(observed: &Observed, view: &View) -> Result<Vec<Reason>, Rejection> {
    let mut clusters = BTreeMap::new();
    for (node, error) in &observed.flink_errors {
        if let Some(address) = view.readable(&NodeKey::new(node))?.and_then(|found| found.value.flink) {
            clusters.entry(address).or_insert((node, error, 0_usize)).2 += 1;
        }
    }
    let unreachable = clusters.into_iter().map(|(address, (node, error, count))| {
        let others = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        let text = format!("the Flink cluster at {address} is unreachable from node {node}{others}: {error}");
        (address, text)
    });
    Ok(bounded(ReasonKind::FlinkUnreachable, unreachable, "Flink clusters are unreachable"))
}

fn general(kind: ReasonKind, text: String) -> Reason {
    Reason { kind, subject: None, text }
}

/// Converts the first pairs of subject and text into reasons, and counts the rest as "N more `rest`".
pub(super) fn bounded(
    kind: ReasonKind,
    mut found: impl Iterator<Item = (String, String)>,
    rest: &str,
) -> Vec<Reason> {
    let listed = found.by_ref().take(MAX_REASONS_PER_KIND);
    let mut reasons: Vec<_> =
        listed.map(|(subject, text)| Reason { kind, subject: Some(subject), text }).collect();
    let more = found.count();
    reasons.extend((more > 0).then(|| general(kind, format!("{more} more {rest}"))));
    reasons
}
