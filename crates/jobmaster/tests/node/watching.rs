//! Tests what a node receives from the store, with and without a trusted index and notices.

use std::sync::Arc;
use std::time::Duration;

use meta_client::{Kv, TypedKey};
use records::index::assigned_to;
use records::keys::{CopyKey, JobAssignedKey, JobCancelKey, JobKey, NodeDrainKey};
use records::record::{Capabilities, JobSpec, JobState, Placed, RestartStrategy};
use records::{JobId, Scope, Steps, carry_out};
use testkit::eventually_async;

use crate::common::flaky::FlakyKv;
use crate::common::wishes::register_as;
use crate::common::{BOUND, Cluster, TestNode, deploy, spec, unit};

/// Starts node `a`, and records what it receives.
async fn recorded_node(cluster: &Cluster) -> (Arc<FlakyKv>, TestNode) {
    let kv = Arc::new(FlakyKv::new(cluster.kv.clone()));
    (kv.clone(), cluster.node_over(kv, cluster.options("a")).await)
}

fn received(kv: &FlakyKv, part: &str) -> Vec<String> {
    kv.received.lock().iter().filter(|key| key.contains(part)).cloned().collect()
}

async fn until_watched(kv: &FlakyKv, first_key: &str, times: usize) {
    eventually_async(BOUND, first_key, || async {
        let count = kv.watched.lock().iter().filter(|key| *key == first_key).count();
        if count >= times { Ok(()) } else { Err(format!("watched {count} times")) }
    })
    .await;
}

async fn write(cluster: &Cluster, steps: Steps) {
    cluster.kv.txn(steps.answer(()).txn().clone()).await.unwrap();
}

/// Admits a job and places it on `node` as an earlier release does, without an index entry.
async fn place_without_entry(cluster: &Cluster, node: &TestNode, spec: JobSpec) -> JobId {
    cluster.drain(&node.name).await;
    let id = cluster.admit(spec).await;
    let mut job = cluster.until_job(&id, "the wait reason", |job| job.waiting.is_some()).await;
    let me = node.node.session().borrow().clone().unwrap().me;
    job.placed = Some(Placed { node: me.node, incarnation: me.incarnation, at_ms: 0 });
    write(cluster, Steps::new().put(&JobKey::new(&id), &job).delete(&NodeDrainKey::new(&node.name))).await;
    id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_receives_nothing_about_foreign_or_ended_jobs() {
    let cluster = Cluster::new().await;
    let b = cluster.node("b").await;
    let (kv, a) = recorded_node(&cluster).await;
    let program = deploy(&cluster, &b, "app", "nodes=all").await;
    cluster.drain("a").await;
    kv.received.lock().clear();

    let stays = JobSpec { restart: RestartStrategy::None, ..spec(&program, "forever", &[]) };
    let foreign = cluster.admit(stays).await;
    assert_eq!(cluster.until_running(&foreign).await.attempts[0].owner.node, "b");
    cluster.drain("b").await;
    cluster.cancel_drain("a").await;
    let own = cluster.admit(spec(&program, "finish", &[])).await;
    let (state, _, job) = cluster.until_over(&own).await;
    assert_eq!((state, job.attempts[0].owner.node.as_str()), (JobState::Finished, "a"));
    assert!(!received(&kv, own.as_str()).is_empty());
    assert_eq!(received(&kv, foreign.as_str()), [""; 0]);
    assert_eq!(received(&kv, "/node/b"), [""; 0]);

    // The ended job's output is still on disk, and its record is not read at startup.
    a.stop().await;
    let (kv, a) = recorded_node(&cluster).await;
    assert_eq!(received(&kv, own.as_str()), [""; 0]);
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_outlives_its_entry_and_obeys_a_cancel_request_of_an_earlier_release() {
    let cluster = Cluster::without_node_identity().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app", "").await;
    let id = cluster.admit(spec(&program, "forever", &[])).await;
    cluster.until_running(&id).await;
    write(&cluster, Steps::new().delete(&JobAssignedKey::new(&a.name, &id))).await;
    // The node has seen the deletion once it has run a later job.
    cluster.until_over(&cluster.admit(spec(&program, "finish", &[])).await).await;
    cluster.put(&JobCancelKey::new(&id).encode(), r#"{"v":1,"reason":"by metactl"}"#.into()).await;
    let (state, exit, job) = cluster.until_over(&id).await;
    assert_eq!((state, exit.text.as_str(), job.attempt), (JobState::Canceled, "by metactl", 1));
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_watches_all_jobs_only_while_an_earlier_release_is_registered() {
    let cluster = Cluster::without_node_identity().await;
    let (kv, a) = recorded_node(&cluster).await;
    let program = deploy(&cluster, &a, "app", "").await;
    let lease = cluster.kv.grant(Duration::from_secs(3600)).id;
    register_as(&*cluster.kv, "released", lease, Capabilities::default()).await.unwrap();
    until_watched(&kv, JobCancelKey::PREFIX, 1).await;
    let stays = JobSpec { restart: RestartStrategy::None, ..spec(&program, "forever", &[]) };
    let id = place_without_entry(&cluster, &a, stays).await;
    cluster.until_running(&id).await;

    cluster.kv.revoke(lease);
    until_watched(&kv, &assigned_to("a"), 2).await;
    let later = cluster.admit(spec(&program, "finish", &[])).await;
    assert_eq!(cluster.until_over(&later).await.0, JobState::Finished);
    cluster.cancel(&id).await;
    let (state, _, job) = cluster.until_over(&id).await;
    assert_eq!((state, job.attempt), (JobState::Canceled, 1));
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_receives_nothing_about_foreign_packages_and_copies() {
    let cluster = Cluster::new().await;
    let (b, c) = (cluster.node("b").await, cluster.node("c").await);
    let (kv, a) = recorded_node(&cluster).await;
    deploy(&cluster, &b, "shared", "nodes=all").await;
    cluster.drain("a").await;
    kv.received.lock().clear();

    let foreign = deploy(&cluster, &b, "foreign", "nodes=b,c").await;
    cluster.until_over(&cluster.admit(spec(&foreign, "finish", &[])).await).await;
    cluster.remove(&foreign.unit, false).await;
    cluster.until_absent(&foreign.unit).await;
    // A node that restarts reports each of its copies again.
    c.stop().await;
    let c = cluster.node("c").await;
    deploy(&cluster, &b, "later", "nodes=all").await;
    assert!(!received(&kv, "/icp/unit/later/").is_empty());
    assert_eq!(received(&kv, "foreign"), [""; 0]);
    assert_eq!(received(&kv, "/icp/node/shared/1.0.0/c"), [""; 0]);
    assert_eq!(
        received(&kv, "/node/b").iter().filter(|key| key.starts_with("/node/")).count(),
        0,
        "a fetch reads no node"
    );
    tokio::join!(a.stop(), b.stop(), c.stop());
}

/// It is no target, and its record was deleted while it was down, so only its disk tells it about the package.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_returns_with_a_fetched_copy_reports_it_and_obeys_its_removal() {
    let cluster = Cluster::new().await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    let (app, copy) = (unit("app"), CopyKey::new(&unit("app"), &b.name));
    let program = deploy(&cluster, &a, "app", "nodes=a").await;
    cluster.drain("a").await;
    cluster.until_over(&cluster.admit(spec(&program, "finish", &[])).await).await;
    b.stop().await;
    let scope = Scope::package(&app);
    carry_out(&*cluster.kv, &scope, |view| records::packages::dead_copy(view, &app, "b")).await.unwrap();

    let b = cluster.node("b").await;
    cluster.until("the copy's record", scope, |view| view.get(&copy).unwrap()).await;
    cluster.remove(&app, false).await;
    cluster.until_absent(&app).await;
    assert!(!b.has(&app, "app.jar"));
    tokio::join!(a.stop(), b.stop());
}
