//! Tests packages whose records outlive their bytes: how they are reported, and how they are restored.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use serde_json::Value;

use crate::site::{PATIENCE, Site, end, flip, with_lib};

/// Deletes the packages and the package store of both running nodes.
fn wipe(site: &Site) {
    for dir in ["n1/icp", "n1/icp-store", "n2/icp", "n2/icp-store"].map(|dir| site.dir.path().join(dir)) {
        assert!(Command::new("chmod").args(["-R", "u+w"]).arg(&dir).status().unwrap().success());
        fs::remove_dir_all(dir).unwrap();
    }
}

fn truncate(file: &Path) {
    fs::set_permissions(file, fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(file, "").unwrap();
}

/// Repeats a command, because it shows only the records if a busy node does not report its disk in time.
async fn until_shown(site: &Site, command: &str, is_expected: impl Fn(&Value) -> bool) {
    testkit::eventually_async(PATIENCE, command, || async {
        let shown = site.json(command).await;
        if is_expected(&shown) { Ok(()) } else { Err(shown.to_string()) }
    })
    .await;
}

async fn assert_lost(site: &Site) {
    until_shown(site, "icp list", |listed| listed[0]["status"] == "LOST" && listed[0]["copies"] == 0).await;
    until_shown(site, "icp status lib:1.0", |package| package["status"] == "LOST").await;
    assert!(site.fails("doctor", 1, "").await.contains("no node has an intact copy of lib:1.0"));
}

async fn assert_intact(site: &Site) {
    for node in ["n1", "n2"] {
        assert_eq!(fs::read(site.file(node, "a.jar")).unwrap(), b"one");
        assert_eq!(fs::read(site.file(node, "lib/b.jar")).unwrap(), b"two");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_package_is_reported_and_restored_from_the_same_bytes() {
    let (site, nodes) = with_lib().await;
    let dir = site.dir.path().display();
    site.ok(&format!("icp export lib:1.0 {dir}/lib.tar")).await;

    wipe(&site);
    assert_lost(&site).await;
    site.fails("icp check lib:1.0 --repair", 1, "n1: not repaired").await;
    site.fails(&format!("icp create lib:1.0 {dir}/tree/a.jar"), 4, "other content").await;
    site.fails("icp register lib:1.0", 4, "is LOST").await;
    assert_eq!(
        site.fails(&format!("icp create lib:1.0 {dir}/tree"), 0, "restoring").await,
        "lib:1.0 READY\n"
    );
    assert_intact(&site).await;

    truncate(&site.file("n1", "a.jar"));
    flip(&site.file("n2", "a.jar"));
    assert_lost(&site).await;
    site.fails(&format!("icp import {dir}/lib.tar"), 0, "restoring").await;
    assert_intact(&site).await;

    // One intact copy is enough: nothing is uploaded.
    flip(&site.file("n2", "a.jar"));
    // The node's periodic check may find the damage first, and repair it.
    let is_repaired = || fs::read(site.file("n2", "a.jar")).is_ok_and(|bytes| bytes == b"one");
    until_shown(&site, "icp list", |listed| listed[0]["status"] == "DEGRADED" || is_repaired()).await;
    assert_eq!(site.ok(&format!("icp create lib:1.0 {dir}/tree")).await, "lib:1.0 READY\n");
    assert_intact(&site).await;

    // So are two copies that are damaged in different files.
    flip(&site.file("n1", "a.jar"));
    truncate(&site.file("n2", "lib/b.jar"));
    site.fails("icp check lib:1.0 --repair", 0, "n1: repaired a.jar").await;
    assert_intact(&site).await;
    site.ok("doctor").await;
    end(site, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_apply_uploads_a_lost_jar_again() {
    let (site, nodes) = with_lib().await;
    let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");
    let file = site.dir.path().join("s.yaml");
    fs::write(&file, format!("name: s\ncron: '@yearly'\nrun: {{jar: {jar}}}")).unwrap();
    let apply = format!("schedule apply -f {}", file.display());
    site.ok(&apply).await;
    let package = format!("{}:1", site.json("icp list --all").await[0]["name"].as_str().unwrap());
    wipe(&site);
    // This puts the loss into the records, as the nodes' periodic check would.
    site.fails(&format!("icp check {package} --repair"), 1, "not repaired").await;
    site.ok(&apply).await;
    until_shown(&site, &format!("icp status {package}"), |shown| shown["status"] == "READY").await;
    end(site, nodes).await;
}
