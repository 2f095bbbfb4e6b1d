//! Tests that a running node garbage-collects unused staging directories, trash and blobs (the contents of packages'
//! files), and keeps those that are still needed.

use std::path::{Path, PathBuf};

use package_files::Digest;
use package_files::peer;
use serde_json::{Value, json};
use testkit::eventually_async;

use crate::common::{Cluster, TIMEOUT, TestNode, deploy, deploy_to, package_id};

/// Creates the directory that operation `op` would leave in `parent`, which is `staging` or `trash`.
fn leave_directory(node: &TestNode, parent: &str, op: &str) -> PathBuf {
    let dir = node.work_dir.join("icp-store").join(parent).join(op);
    std::fs::create_dir_all(dir.join("tree/lib")).unwrap();
    std::fs::write(dir.join("tree/lib/a.jar"), op).unwrap();
    std::fs::write(dir.join("op"), op).unwrap();
    dir
}

fn blob_path(node: &TestNode, bytes: &[u8]) -> PathBuf {
    let hex = Digest::of(bytes).to_string();
    node.work_dir.join("icp-store/blobs").join(&hex[..2]).join(hex)
}

fn leave_blob(node: &TestNode, bytes: &[u8]) -> PathBuf {
    let blob = blob_path(node, bytes);
    std::fs::create_dir_all(blob.parent().unwrap()).unwrap();
    std::fs::write(&blob, bytes).unwrap();
    blob
}

async fn until_gone(paths: &[&Path]) {
    eventually_async(TIMEOUT, "the leftovers are deleted", || async {
        paths.iter().find(|path| path.exists()).map_or(Ok(()), |left| Err(left.display().to_string()))
    })
    .await;
}

/// Returns the counters of the node's garbage collector, which `/reconcilers` lists as `leftovers`.
async fn gc_counters(node: &TestNode) -> Value {
    let (_, response) = node.get("/reconcilers").await;
    let response: Value = serde_json::from_str(&response).unwrap();
    let rows = response["reconcilers"].as_array().unwrap();
    rows.iter().find(|row| row["name"] == "leftovers").unwrap()["did"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unused_files_are_collected_without_a_restart() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let kept = deploy(&cluster, &a, "kept").await;
    let b = cluster.node("b").await;
    // Node `a` coordinates this package, but keeps no copy. The test removes it later to trigger a collection.
    let removed = deploy_to(&cluster, &a, "removed", "nodes=b").await;
    // Start an upload, and send only the first of its two files.
    let file = |path: &str, bytes: &[u8]| json!({ "path": path, "size": bytes.len(), "blake3": Digest::of(bytes).to_string() });
    let list = json!({ "files": [file("a", b"sent"), file("b", b"not yet")] });
    let response =
        peer::client().post(a.url("/packages/slow/1.0.0?nodes=a")).json(&list).send().await.unwrap();
    assert_eq!(response.status(), 202);
    let slow: Value = serde_json::from_str(&response.text().await.unwrap()).unwrap();
    let slow_op = slow["op"].as_str().unwrap();
    let put = format!("/packages/slow/1.0.0/files/{}?op={slow_op}&offset=0", Digest::of(b"sent"));
    assert_eq!(peer::client().put(a.url(&put)).body("sent").send().await.unwrap().status(), 200);

    // These leftovers must be collected.
    let (staged, trashed) =
        (leave_directory(&a, "staging", "dead-op"), leave_directory(&a, "trash", "dead-op-2"));
    let unreferenced_blob = leave_blob(&a, b"unreferenced");
    // These must stay: the directory of a READY package's operation, a directory without the marker file `op`, and a
    // file that is not a blob.
    let of_ready_package = leave_directory(&a, "staging", &kept.op);
    let unmarked = a.work_dir.join("icp-store/staging/strange");
    std::fs::create_dir_all(&unmarked).unwrap();
    let foreign_file = a.work_dir.join("icp-store/blobs/README");
    std::fs::write(&foreign_file, "not a blob").unwrap();

    // Removing a package that node `a` coordinated triggers a collection there.
    cluster.remove(&removed.id).await;
    cluster.until_absent(&removed.id).await;
    until_gone(&[&staged, &trashed, &unreferenced_blob]).await;
    eventually_async(TIMEOUT, "the collection is counted", || async {
        let counts = gc_counters(&a).await;
        let expected = json!({ "blobs-collected": 1, "operations-cleared": 2 });
        if counts == expected { Ok(()) } else { Err(counts.to_string()) }
    })
    .await;
    assert!(of_ready_package.exists() && unmarked.exists() && foreign_file.exists());
    // "not read" is the content of `app.jar`.
    assert!(a.has(&kept.id, "app.jar") && blob_path(&a, b"not read").exists());
    let upload = a.work_dir.join("icp-store/staging").join(slow_op);
    assert!(upload.exists() && blob_path(&a, b"sent").exists(), "the upload in progress was collected");

    // Send the second file. The upload completes, so the first file was not lost.
    let put = format!("/packages/slow/1.0.0/files/{}?op={slow_op}&offset=0", Digest::of(b"not yet"));
    assert_eq!(peer::client().put(a.url(&put)).body("not yet").send().await.unwrap().status(), 200);
    let ready = |view: &records::View| {
        let found = view.get(&records::keys::PackageKey::new(&package_id("slow"))).unwrap();
        found.is_some_and(|found| found.state == records::record::PackageState::Ready)
    };
    cluster.until_true("the upload to complete", records::Scope::package(&package_id("slow")), ready).await;
    assert!(a.has(&package_id("slow"), "a") && a.has(&package_id("slow"), "b"));
    a.stop().await;
    b.stop().await;
}
