//! Tests packages whose records exist but whose files are lost or damaged: how they are reported, and how they are
//! restored.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use serde_json::Value;

use crate::{
    exit,
    test_cluster::{TIMEOUT, TestCluster, corrupt_file, start_with_package, stop_all},
};

/// Deletes all package files from the disks of both running nodes. The records in the store stay.
fn wipe(cluster: &TestCluster) {
    for dir in ["n1/icp", "n1/icp-store", "n2/icp", "n2/icp-store"].map(|dir| cluster.dir.path().join(dir)) {
        assert!(Command::new("chmod").args(["-R", "u+w"]).arg(&dir).status().unwrap().success());
        fs::remove_dir_all(dir).unwrap();
    }
}

fn truncate(file: &Path) {
    fs::set_permissions(file, fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(file, "").unwrap();
}

/// Repeats a command until its JSON output is as expected. One call is not enough: if a busy node does not report its
/// disk in time, the command shows only what the records say.
async fn wait_for_json(cluster: &TestCluster, command: &str, is_expected: impl Fn(&Value) -> bool) {
    testkit::eventually_async(TIMEOUT, command, || async {
        let shown = cluster.json(command).await;
        if is_expected(&shown) { Ok(()) } else { Err(shown.to_string()) }
    })
    .await;
}

async fn assert_lost(cluster: &TestCluster) {
    wait_for_json(cluster, "icp list", |listed| listed[0]["status"] == "LOST" && listed[0]["copies"] == 0)
        .await;
    wait_for_json(cluster, "icp status lib:1.0", |package| package["status"] == "LOST").await;
    assert!(
        cluster.exits_with("doctor", exit::FAILED).await.contains("no node has an intact copy of lib:1.0")
    );
}

async fn assert_intact(cluster: &TestCluster) {
    for node in ["n1", "n2"] {
        assert_eq!(fs::read(cluster.package_file(node, "a.jar")).unwrap(), b"one");
        assert_eq!(fs::read(cluster.package_file(node, "lib/b.jar")).unwrap(), b"two");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_package_is_reported_and_restored_from_the_same_bytes() {
    let (cluster, nodes) = start_with_package().await;
    let dir = cluster.dir.path().display();
    cluster.ok(&format!("icp export lib:1.0 {dir}/lib.tar")).await;

    // Both copies are deleted. Only a create with the same content restores the package.
    wipe(&cluster);
    assert_lost(&cluster).await;
    cluster.exits("icp check lib:1.0 --repair", exit::FAILED, "n1: not repaired").await;
    cluster.exits(&format!("icp create lib:1.0 {dir}/tree/a.jar"), exit::CONFLICT, "other content").await;
    cluster.exits("icp register lib:1.0", exit::CONFLICT, "is LOST").await;
    assert_eq!(
        cluster.exits(&format!("icp create lib:1.0 {dir}/tree"), exit::OK, "restoring").await,
        "lib:1.0 READY\n"
    );
    assert_intact(&cluster).await;

    // Both copies of one file are damaged. Importing the archive restores the package.
    truncate(&cluster.package_file("n1", "a.jar"));
    corrupt_file(&cluster.package_file("n2", "a.jar"));
    assert_lost(&cluster).await;
    cluster.exits(&format!("icp import {dir}/lib.tar"), exit::OK, "restoring").await;
    assert_intact(&cluster).await;

    // If one copy is intact, a create repairs the other without an upload.
    corrupt_file(&cluster.package_file("n2", "a.jar"));
    // The node's periodic check may find the damage first, and repair it.
    let is_repaired = || fs::read(cluster.package_file("n2", "a.jar")).is_ok_and(|bytes| bytes == b"one");
    wait_for_json(&cluster, "icp list", |listed| listed[0]["status"] == "DEGRADED" || is_repaired()).await;
    assert_eq!(cluster.ok(&format!("icp create lib:1.0 {dir}/tree")).await, "lib:1.0 READY\n");
    assert_intact(&cluster).await;

    // Two copies that are damaged in different files repair each other.
    corrupt_file(&cluster.package_file("n1", "a.jar"));
    truncate(&cluster.package_file("n2", "lib/b.jar"));
    cluster.exits("icp check lib:1.0 --repair", exit::OK, "n1: repaired a.jar").await;
    assert_intact(&cluster).await;
    cluster.ok("doctor").await;
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_apply_uploads_a_lost_jar_again() {
    let (cluster, nodes) = start_with_package().await;
    let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
    let file = cluster.dir.path().join("s.yaml");
    fs::write(&file, format!("name: s\ncron: '@yearly'\nrun: {{jar: {jar}}}")).unwrap();
    let apply = format!("schedule apply -f {}", file.display());
    cluster.ok(&apply).await;
    // The apply has stored the schedule's JAR as a package, which is the first in the list.
    let package = format!("{}:1", cluster.json("icp list --all").await[0]["name"].as_str().unwrap());
    wipe(&cluster);
    // The check records the loss in the store, as the nodes' periodic check would.
    cluster.exits(&format!("icp check {package} --repair"), exit::FAILED, "not repaired").await;
    cluster.ok(&apply).await;
    wait_for_json(&cluster, &format!("icp status {package}"), |shown| shown["status"] == "READY").await;
    stop_all(cluster, nodes).await;
}
