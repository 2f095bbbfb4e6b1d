//! Executes the steps that act on the store. An unavailable store is an error that the caller retries.

use std::time::Duration;

use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, Failure, NOT_FOUND},
    show::Progress,
    store::Store,
};
use etcd_api::pb::etcdserverpb as pb;
use records::{PackageId, Scope, packages::packages};

use super::intent::Intent;
use super::observe::Cluster;
use crate::{installation::same_host, setup::Process};

/// Adds a member slot. The store promotes its learner once that has caught up.
pub(crate) async fn add_member(globals: &Globals, process: &Process) -> Result<(), Failure> {
    let peer = format!("http://{}:{}", same_host(&process.host), process.second_port.unwrap_or_default());
    let store = Store::connect(globals).await?;
    let request = pb::MemberAddRequest { peer_ur_ls: vec![peer], is_learner: false };
    store.call("member list", store.cluster().member_add(request)).await.map(drop)
}

pub(crate) async fn remove_member(globals: &Globals, id: u64) -> Result<(), Failure> {
    let store = Store::connect(globals).await?;
    unless_gone(
        store.call("member list", store.cluster().member_remove(pb::MemberRemoveRequest { id })).await,
    )
}

fn unless_gone<T>(result: Result<T, Failure>) -> Result<(), Failure> {
    match result {
        Err(failure) if failure.code != NOT_FOUND => Err(failure),
        _ => Ok(()),
    }
}

pub(crate) async fn drain(
    globals: &Globals,
    node: &str,
    timeout: Duration,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let report = |jobs: Vec<_>| progress.status(format!("  jobs left on {node}: {}", jobs.len()));
    match globals.client().drain(node, None, timeout, report).await {
        Ok(false) => Err(Failure::unavailable(format!(
            "{node} still has jobs: see metactl job list, and raise --timeout or pass --no-drain"
        ))),
        drained => unless_gone(drained),
    }
}

pub(crate) async fn undrain(globals: &Globals, node: &str) -> Result<(), Failure> {
    unless_gone(globals.client().cancel_drain(node).await)
}

pub(crate) async fn forget(globals: &Globals, cluster: &Cluster, node: &str) -> Result<(), Failure> {
    if cluster.nodes.get(node).is_some_and(|it| it.is_registered()) {
        return Err(Failure::unavailable(format!(
            "{node} is still registered; if its host is up, stop it there"
        )));
    }
    unless_gone(globals.client().forget_node(node).await)
}

/// Gives each package of a leaving node to a new node. Without one, only a package that no staying node has is copied.
pub(crate) async fn copy_packages(
    globals: &Globals,
    (intent, cluster): (&Intent, &Cluster),
    node: &str,
    timeout: Duration,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let runs_jobs =
        |it: &&Process| cluster.nodes.get(&it.name).is_some_and(|node| node.runs_jobs && node.serves());
    let client = globals.client();
    for package in packages(&client.load(Scope::packages()).await?)? {
        let holders = package.holders();
        let id = PackageId::new(&package.name, &package.version)?;
        let is_held = package.nodes.iter().any(|copy| copy.node == node);
        if is_held && package.status == "LOST" {
            progress.line(format!("warning: no live node has a copy of {id}: see metactl icp status {id}"));
        }
        if !is_held || holders.is_empty() || !["READY", "DEGRADED"].contains(&package.status) {
            continue;
        }
        let lacks = |process: &&Process| !holders.contains(&process.name);
        let target = match intent.add.iter().filter(runs_jobs).find(lacks) {
            Some(new) => new,
            None if !intent.wanted().all(|process| lacks(&process)) => continue,
            None => intent.keep.iter().find(runs_jobs).ok_or_else(|| {
                Failure::new(
                    CONFLICT,
                    format!("{node} has the last copy of {id}, and no other node can take it: add one first"),
                )
            })?,
        };
        progress.status(format!("  copying {id} to {}", target.name));
        if let Err(failure) = client.pull(&id, &target.name, timeout).await {
            // A package that is removed meanwhile needs no copy.
            let left = packages(&client.load(Scope::packages()).await?)?;
            if left.iter().any(|it| it.op == package.op && ["READY", "DEGRADED"].contains(&it.status)) {
                return Err(failure);
            }
        }
    }
    Ok(())
}
