//! Tests a node whose records are deleted without a removal, as by a wrong `del`. It registers again, and keeps its files for
//! a restore.

use kv_client::{Snapshot, TypedKey as _};
use kv_types::{Op, Txn};
use records::keys::{CopyKey, JarKey, NodeKey};
use records::packages::sweep_orphan_jar;
use records::record::{CopyState, JobSpec, JobState, OnLostStore, PackageRef};
use records::{Scope, nodes};

use crate::common::{Cluster, NO_QUERY, TIMEOUT, TestNode, create_package, deploy, fake_main, spec};

fn write(cluster: &Cluster, success: Vec<Op>) {
    cluster.kv.apply_txn(&Txn { success, ..Txn::default() }).unwrap();
}

/// Deletes the records of all packages, and returns the store as it was.
fn delete_packages(cluster: &Cluster) -> Snapshot {
    let before = cluster.kv.snapshot();
    write(cluster, before.scan(b"/icp/").map(|kv| Op::delete(kv.key.clone())).collect());
    before
}

async fn until_orphaned(node: &TestNode, package: &PackageRef) {
    let orphan = node.work_dir.join("icp-store/orphans").join(&package.op).join("tree/app.jar");
    testkit::eventually_true(TIMEOUT, "the copy is set aside", || orphan.exists()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_finds_the_files_although_their_name_was_used_again() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let old = create_package(&cluster, &a, "app", NO_QUERY, &[("app.jar", b"old")]).await;
    let backup = delete_packages(&cluster);
    let new = create_package(&cluster, &a, "app", NO_QUERY, &[("app.jar", b"new")]).await;
    let content = || std::fs::read_to_string(a.work_dir.join("icp/app/1.0.0/app.jar")).unwrap();
    assert_eq!(content(), "new");
    until_orphaned(&a, &old).await;
    a.stop().await;

    // The node starts once on a store without packages.
    delete_packages(&cluster);
    let restarted = cluster.node("a").await;
    until_orphaned(&restarted, &new).await;
    restarted.stop().await;

    // Under another name, the node is no target of the package and has no record of a copy.
    let records = backup.scan(b"/icp/").filter(|kv| !kv.key.starts_with(CopyKey::PREFIX.as_bytes()));
    write(&cluster, records.map(|kv| Op::put(kv.key.clone(), kv.value.clone())).collect());
    let b = cluster.node_with(jobmaster::NodeOptions { name: "b".into(), ..cluster.options("a") }).await;
    let row = CopyKey::new(&old.id, &b.name);
    cluster
        .until_true("the copy is PRESENT", Scope::package(&old.id), |view| {
            view.get(&row).unwrap().is_some_and(|row| row.state == CopyState::Present)
        })
        .await;
    assert_eq!(content(), "old");
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uploaded_jar_is_kept_if_its_id_has_vanished() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let jar = create_package(&cluster, &a, "jar-1", "origin=jar", &[("app.jar", b"only copy")]).await;
    let view = cluster.view(Scope::package(&jar.id).and_all::<JarKey>()).await;
    cluster.kv.apply_txn(sweep_orphan_jar(&view, &jar.id).unwrap().txn()).unwrap();
    cluster.until_absent(&jar.id).await;
    until_orphaned(&a, &jar).await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_registration_is_deleted_registers_again_and_keeps_its_job() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;
    let end = cluster.dir.path().join("end");
    // Without witnesses, only a kept job outlasts a session.
    let kept = spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[&end.to_string_lossy()]);
    let job = cluster.admit(JobSpec { on_lost_store: OnLostStore::Keep, ..kept }).await;
    cluster.until_running(&job).await;
    write(&cluster, vec![Op::delete(NodeKey::new(&a.name).encode())]);
    cluster
        .until_true("a new registration", Scope::nodes(), |view| nodes::runs_jobs(view, "a").unwrap())
        .await;
    std::fs::write(end, "").unwrap();
    let (state, _, record) = cluster.until_ended(&job).await;
    assert_eq!((state, record.attempt), (JobState::Finished, 1));
    a.stop().await;
}
