//! Tests that executable bits and empty directories survive every way into and out of a package.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
};

use crate::{
    exit,
    test_cluster::{TestCluster, start_with_package, stop_all},
};

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Writes an executable script, a non-executable file with the same content, and an empty directory.
fn write_tools(root: &Path) {
    fs::create_dir_all(root.join("var/log")).unwrap();
    for (name, mode) in [("run", 0o755), ("run.txt", 0o644)] {
        fs::write(root.join(name), "#!/bin/sh\n").unwrap();
        chmod(&root.join(name), mode);
    }
}

/// Asserts that a node's copy of `tools:VERSION` has the executable bit and the empty directory.
fn assert_modes(cluster: &TestCluster, node: &str, version: &str) {
    let root = cluster.dir.path().join(node).join("icp/tools").join(version);
    let mode = |path| root.join(path).metadata().unwrap().mode() & 0o777;
    // A node's copy is read-only, so the write bits are gone.
    assert_eq!([mode("run"), mode("run.txt")], [0o555, 0o444], "{node} {version}");
    assert!(root.join("var/log").is_dir(), "{node} {version}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn modes_survive_create_export_import_register_pull_and_repair() {
    let cluster = TestCluster::start().await;
    let nodes = vec![cluster.start_node("n1").await, cluster.start_node("n2").await];
    let (root, dir) = (cluster.dir.path(), cluster.dir.path().display());
    write_tools(&root.join("tools"));
    cluster.exits_with(&format!("icp create tools:1 {dir}/tools"), exit::OK).await;
    cluster.ok(&format!("icp export tools:1 {dir}/tools.tar")).await;
    cluster.exits_with(&format!("icp import {dir}/tools.tar --as tools:2"), exit::OK).await;
    // `icp register` adopts files that are already in a node's package directory.
    write_tools(&root.join("n1/icp/tools/3"));
    cluster.ok("icp register tools:3 --nodes n1").await;
    cluster.ok("icp pull tools:3 --node n2").await;

    // A lost executable bit counts as damage.
    chmod(&root.join("n2/icp/tools/1/run"), 0o444);
    cluster.exits("icp check tools:1 --repair", exit::OK, "n2: repaired run CORRUPT").await;
    let digest = cluster.json("icp status tools:1").await["digest"].clone();
    for version in ["1", "2", "3"] {
        assert_modes(&cluster, "n1", version);
        assert_modes(&cluster, "n2", version);
        assert_eq!(cluster.json(&format!("icp status tools:{version}")).await["digest"], digest);
    }
    // The same files with other executable bits are different content, so a repeated create conflicts.
    chmod(&root.join("tools/run.txt"), 0o755);
    cluster.exits(&format!("icp create tools:1 {dir}/tools"), exit::CONFLICT, "other executable bits").await;
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_package_without_modes_keeps_its_digest() {
    let (cluster, nodes) = start_with_package().await;
    let (root, dir) = (cluster.dir.path(), cluster.dir.path().display());
    write_tools(&root.join("tools"));
    // `--ignore-modes` stores only the files' contents.
    cluster.exits_with(&format!("icp create tools:1 {dir}/tools --ignore-modes"), exit::OK).await;
    let before = cluster.json("icp status tools:1").await;
    cluster
        .exits(&format!("icp create tools:1 {dir}/tools"), exit::OK, "was stored without executable bits")
        .await;
    assert_eq!(cluster.json("icp status tools:1").await, before);
    stop_all(cluster, nodes).await;
}
