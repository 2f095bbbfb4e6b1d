//! Tests that a node receives only the records of its own jobs and packages from the store.
//!
//! A node finds its jobs through an index, and learns of package changes through notices.
//! While the indexes are not trusted, it must watch all jobs.

use std::sync::Arc;

use kv_client::testing::faulty::Faulty;
use kv_client::{Kv, TypedKey};
use records::index::{IndexStatus, assigned_to};
use records::keys::{CopyKey, IndexStatusKey, JobAssignedKey, JobCancelKey, JobKey, NodeDrainKey};
use records::record::{JobSpec, JobState, Placed, RestartStrategy};
use records::{JobId, Scope, TxnBuilder, commit};
use testkit::eventually_async;

use crate::common::{Cluster, TIMEOUT, TestNode, deploy, deploy_to, fake_main, package_id, spec};

/// Starts node `a` behind a store wrapper that records the node's watches and the keys that it receives.
async fn recorded_node(cluster: &Cluster) -> (Arc<Faulty>, TestNode) {
    let kv = cluster.faulty_store();
    (kv.clone(), cluster.node_with_store(kv, cluster.options("a")).await)
}

/// Returns the received keys that contain `part`.
fn received(kv: &Faulty, part: &str) -> Vec<String> {
    kv.received_keys().into_iter().filter(|key| key.contains(part)).collect()
}

/// Waits until the node has opened `times` watches that start at `first_key`.
async fn until_watch_count(kv: &Faulty, first_key: &str, times: usize) {
    eventually_async(TIMEOUT, first_key, || async {
        let count = kv.watched_keys().iter().filter(|key| *key == first_key).count();
        if count >= times { Ok(()) } else { Err(format!("watched {count} times")) }
    })
    .await;
}

async fn write(cluster: &Cluster, txn: TxnBuilder) {
    cluster.kv.txn(txn.returning(()).txn().clone()).await.unwrap();
}

/// Admits a job and places it on `node` without an index entry.
async fn place_without_entry(cluster: &Cluster, node: &TestNode, spec: JobSpec) -> JobId {
    // The drain keeps the scheduler from placing the job. The write below places it, and ends the drain.
    cluster.drain(&node.name).await;
    let id = cluster.admit(spec).await;
    let mut job = cluster.until_job(&id, "the wait reason", |job| job.waiting.is_some()).await;
    let me = node.node.session().borrow().clone().unwrap().me;
    job.placed =
        Some(Placed { node: me.node, incarnation: me.incarnation, at_ms: 0, extra: Default::default() });
    write(cluster, TxnBuilder::new().put(&JobKey::new(&id), &job).delete(&NodeDrainKey::new(&node.name)))
        .await;
    id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_receives_nothing_about_foreign_or_ended_jobs() {
    let cluster = Cluster::new().await;
    let b = cluster.node("b").await;
    let (kv, a) = recorded_node(&cluster).await;
    let program = deploy_to(&cluster, &b, "app", "nodes=all").await;
    cluster.drain("a").await;
    kv.clear_received_keys();

    // The drains steer one job to `b`, and then one to `a`. A job that may not restart stays on `b` when `b` is drained.
    let no_restart =
        JobSpec { restart: RestartStrategy::None, ..spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[]) };
    let foreign = cluster.admit(no_restart).await;
    assert_eq!(cluster.until_running(&foreign).await.attempts[0].owner.node, "b");
    cluster.drain("b").await;
    cluster.cancel_drain("a").await;
    let own = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    let (state, _, job) = cluster.until_ended(&own).await;
    assert_eq!((state, job.attempts[0].owner.node.as_str()), (JobState::Finished, "a"));
    assert!(!received(&kv, own.as_str()).is_empty());
    assert_eq!(received(&kv, foreign.as_str()), Vec::<String>::new());
    assert_eq!(received(&kv, "/node/b"), Vec::<String>::new());

    // The ended job's output is still on disk, but a restarted node must not read the job's record.
    a.stop().await;
    let (kv, a) = recorded_node(&cluster).await;
    assert_eq!(received(&kv, own.as_str()), Vec::<String>::new());
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_survives_the_loss_of_its_index_entry_and_can_be_cancelled() {
    // The access rules of `security.node-identity` depend on the index entry that this test deletes.
    let cluster = Cluster::without_node_identity().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;
    let id = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    cluster.until_running(&id).await;
    write(&cluster, TxnBuilder::new().delete(&JobAssignedKey::new(&a.name, &id))).await;
    // The node has seen the deletion once it has run a later job.
    cluster.until_ended(&cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await).await;
    // Cancel the job by writing only its cancel key.
    cluster.put(&JobCancelKey::new(&id).encode(), r#"{"v":1,"reason":"by metactl"}"#.into()).await;
    let (state, exit, job) = cluster.until_ended(&id).await;
    assert_eq!(state, JobState::Canceled);
    assert_eq!(exit.text.as_str(), "by metactl");
    assert_eq!(job.attempt, 1);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_watches_all_jobs_only_while_the_indexes_are_untrusted() {
    // The access rules of `security.node-identity` depend on the index entry that this test leaves out.
    let cluster = Cluster::without_node_identity().await;
    let (kv, a) = recorded_node(&cluster).await;
    let program = deploy(&cluster, &a, "app").await;
    write(&cluster, TxnBuilder::new().delete(&IndexStatusKey::current())).await;
    // The watch of all jobs covers cancel requests, owners and job records. Its range starts at the cancel requests.
    until_watch_count(&kv, JobCancelKey::PREFIX, 1).await;
    let no_restart =
        JobSpec { restart: RestartStrategy::None, ..spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[]) };
    let id = place_without_entry(&cluster, &a, no_restart).await;
    cluster.until_running(&id).await;

    // Once they are trusted, the node watches only its index again. The first such watch was at startup.
    write(&cluster, TxnBuilder::new().put(&IndexStatusKey::current(), &IndexStatus::default())).await;
    until_watch_count(&kv, &assigned_to("a"), 2).await;
    let later = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    assert_eq!(cluster.until_final_state(&later).await, JobState::Finished);
    cluster.cancel(&id).await;
    let (state, _, job) = cluster.until_ended(&id).await;
    assert_eq!((state, job.attempt), (JobState::Canceled, 1));
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_receives_nothing_about_foreign_packages_and_copies() {
    let cluster = Cluster::new().await;
    let (b, c) = (cluster.node("b").await, cluster.node("c").await);
    let (kv, a) = recorded_node(&cluster).await;
    deploy_to(&cluster, &b, "shared", "nodes=all").await;
    cluster.drain("a").await;
    kv.clear_received_keys();

    // A package is created, used by a job and removed, all without the drained node `a`.
    let foreign = deploy_to(&cluster, &b, "foreign", "nodes=b,c").await;
    cluster.until_ended(&cluster.admit(spec(&foreign, fake_main::SUCCEEDS, &[])).await).await;
    cluster.remove(&foreign.id).await;
    cluster.until_absent(&foreign.id).await;
    // A node that restarts reports each of its copies again.
    c.stop().await;
    let c = cluster.node("c").await;
    // Node `a` does receive this package, which shows that its watch has passed the earlier changes.
    deploy_to(&cluster, &b, "later", "nodes=all").await;
    assert!(!received(&kv, "/icp/unit/later/").is_empty());
    assert_eq!(received(&kv, "foreign"), Vec::<String>::new());
    assert_eq!(received(&kv, "/icp/node/shared/1.0.0/c"), Vec::<String>::new());
    // A node's record is `/node/NAME`. The keys of copies, under `/icp/node/`, do not count here.
    assert_eq!(
        received(&kv, "/node/b").iter().filter(|key| key.starts_with("/node/")).count(),
        0,
        "a fetch must not read the records of other nodes"
    );
    tokio::join!(a.stop(), b.stop(), c.stop());
}

/// Node `b` fetched the package only for a job, and the record of its copy was deleted while it was down. Only its disk
/// shows that it has the package.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_reports_a_fetched_copy_and_deletes_it_on_removal() {
    let cluster = Cluster::new().await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    let (app, copy) = (package_id("app"), CopyKey::new(&package_id("app"), &b.name));
    let program = deploy_to(&cluster, &a, "app", "nodes=a").await;
    // The drain places the job on `b`, which must fetch the package to run it.
    cluster.drain("a").await;
    cluster.until_ended(&cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await).await;
    b.stop().await;
    let scope = Scope::package(&app);
    // Delete the record of the copy, as the cluster does for a node that is no longer registered.
    commit(&*cluster.kv, &scope, |view| records::packages::dead_copy(view, &app, "b")).await.unwrap();

    let b = cluster.node("b").await;
    cluster.until("the copy's record", scope, |view| view.get(&copy).unwrap()).await;
    cluster.remove(&app).await;
    cluster.until_absent(&app).await;
    assert!(!b.has(&app, "app.jar"));
    tokio::join!(a.stop(), b.stop());
}
