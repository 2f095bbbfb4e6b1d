//! Tests the placement of a job whose package no live node has.

use kv_client::Kv as _;
use records::jobs::{Release, release_job};
use records::keys::{CopyKey, JobKey, NodeKey};
use records::packages::{CopyReport, failed, present};
use records::testing::{claim, claimable};
use records::{Scope, View, commit};
use serde_json::json;

use crate::support::fake_node::RUNS_FOREVER;
use crate::support::{Cluster, D1, Slots};

#[tokio::test]
async fn a_job_waits_until_its_lost_package_has_a_copy_again() {
    let cluster = Cluster::with_dispatchers(1).await;
    let kv = &cluster.kv;
    // This node never claims a job by itself. The test commits the node's transactions instead.
    let me = cluster.add_non_claiming_node("n1", Slots(1)).await.me();
    let body = json!({ "triggerId": "T1", "jarId": cluster.upload().await, "entryClass": RUNS_FOREVER });
    assert_eq!(cluster.post(D1, "/run-async", &body.to_string()).await.status, 200);
    let load = || async { View::load(kv, Scope::everything()).await.unwrap() };
    let until_placed = || cluster.until(|| async { claimable(&load().await, &me).unwrap().pop() });
    let (job, _) = until_placed().await;

    // The node claims the job, finds no source for its JAR, and releases it.
    let view = load().await;
    let lease = view.get(&NodeKey::new(&me.node)).unwrap().unwrap().lease;
    kv.lease_keep_alive(lease).await.unwrap();
    let (key, copy) = view.all::<CopyKey>().unwrap().remove(0);
    // The upload created the only copy of the JAR's package. Reporting that copy as failed loses the package.
    let report = CopyReport { package: key.package, op: copy.op.clone(), me: me.clone(), for_job: None };
    let all = Scope::everything();
    let epoch = commit(kv, &all, |view| claim(view, &job, &me, lease)).await.unwrap().result;
    commit(kv, &all, |view| failed(view, &report, "no source")).await.unwrap();
    // The job may be placed again after 1 ms, so only the lost package keeps it waiting.
    let (now_ms, pause_ms) = (0, Some(1));
    commit(kv, &all, |view| {
        release_job(view, Release::new(&job, epoch, "no source", now_ms).unstarted(pause_ms))
    })
    .await
    .unwrap();

    let reason = format!("no live node has package {}", report.package);
    let waiting = cluster.until(|| async {
        let found = load().await.get(&JobKey::new(&job)).unwrap()?;
        found.waiting.as_ref()?.starts_with(&reason).then_some(found)
    });
    assert_eq!(waiting.await.placed, None);

    // Once the node reports a copy again, the job is placed again.
    let copy_bytes = 1;
    commit(kv, &all, |view| present(view, &report, copy_bytes)).await.unwrap();
    until_placed().await;
    cluster.stop().await;
}
