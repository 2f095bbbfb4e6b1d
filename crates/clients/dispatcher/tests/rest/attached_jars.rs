//! Tests that a submission relies on a stored JAR only if its copies are intact, and that it repairs them.

use kv_client::TypedKey as _;
use records::View;
use records::keys::PackageKey;
use serde_json::json;

use crate::maintenance::{RealNode, flip_bit, real_node, start_dispatchers};
use crate::support::http::Part;
use crate::support::{Cluster, D1, hello_jar, multipart};

/// Sends a request with `hello.jar` attached, and returns when the watch cache has its package.
async fn attach(cluster: &Cluster, method: &str, path: &str, request: &str) {
    let jar = hello_jar();
    let (content_type, body) =
        multipart(&[Part::text("request", request), Part::file("jarfile", "hello.jar", &jar)]);
    let response = cluster.send(D1, method, path, &[("content-type", &content_type)], body).await;
    assert_eq!(response.status, 200, "{}", response.text);
    assert_eq!(cluster.get(D1, "/nodes").await.status, 200);
}

/// Submits a run that keeps waiting, because no node has a GPU.
async fn submit(cluster: &Cluster, trigger: &str) {
    let request = json!({ "triggerId": trigger, "require": { "gpu": "yes" } });
    attach(cluster, "POST", "/run-async", &request.to_string()).await;
}

fn only_package(cluster: &Cluster) -> String {
    let mut packages = View::from(cluster.kv.snapshot()).keys::<PackageKey>().unwrap();
    assert_eq!(packages.len(), 1, "{packages:?}");
    packages.remove(0).package.name
}

fn is_intact(node: &RealNode, package: &str) -> bool {
    std::fs::read(node.jar(package)).is_ok_and(|bytes| bytes == hello_jar())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_does_not_share_a_jar_whose_copies_are_damaged_and_its_upload_repairs_them() {
    for damaged in [1, 2] {
        let (cluster, dir) = start_dispatchers(1).await;
        let nodes =
            [real_node(&cluster, dir.path(), "n1").await, real_node(&cluster, dir.path(), "n2").await];
        submit(&cluster, "first").await;
        let package = only_package(&cluster);
        for node in &nodes[..damaged] {
            flip_bit(&node.jar(&package));
        }
        submit(&cluster, "second").await;
        assert_eq!(cluster.count(PackageKey::PREFIX), 2, "the JAR is stored again");
        cluster.until_true(|| async { nodes.iter().all(|node| is_intact(node, &package)) }).await;
        for node in &nodes {
            node.stop().await;
        }
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unchanged_schedule_is_acknowledged_only_with_intact_copies_of_its_jar() {
    let (cluster, dir) = start_dispatchers(1).await;
    let nodes = [real_node(&cluster, dir.path(), "n1").await, real_node(&cluster, dir.path(), "n2").await];
    let schedule = json!({ "cron": "@yearly", "run": {} }).to_string();
    attach(&cluster, "PUT", "/schedules/s", &schedule).await;
    let package = only_package(&cluster);
    for node in &nodes {
        flip_bit(&node.jar(&package));
    }
    let by_digest = format!("/schedules/s?jar-digest={}", blake3::hash(&hello_jar()));
    let headers = [("content-type", "application/json")];
    let apply_by_digest = || cluster.send(D1, "PUT", &by_digest, &headers, schedule.clone().into_bytes());
    assert_eq!(apply_by_digest().await.status, 404, "the client must send the JAR");

    attach(&cluster, "PUT", "/schedules/s", &schedule).await;
    assert_eq!(only_package(&cluster), package);
    assert!(nodes.iter().all(|node| is_intact(node, &package)));
    cluster.until_true(|| async { apply_by_digest().await.status == 200 }).await;
    for node in &nodes {
        node.stop().await;
    }
    cluster.stop().await;
}
