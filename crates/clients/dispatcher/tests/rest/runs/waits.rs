//! Tests long polls with `GET /run-async/T?wait=DURATION`.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use crate::support::fake_node::{BLOCKS_IN_MAIN, FINISHES};
use crate::support::{Cluster, D1, D2, Slots, TestResponse};

/// Starts a cluster with a run `T1` whose main() blocks. Also returns the JAR id.
async fn start_with_blocked_run() -> (Cluster, String) {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": BLOCKS_IN_MAIN }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    cluster.until_true(|| async { node.starts() == 1 }).await;
    (cluster, jar)
}

fn revision(response: &TestResponse) -> i64 {
    response.json["run"]["revision"].as_i64().unwrap_or_else(|| panic!("{}", response.text))
}

#[tokio::test]
async fn a_long_poll_returns_when_the_run_completes() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(0)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": FINISHES }).to_string();
    cluster.post(D1, "/run-async", &body).await;
    let waiting = cluster.get(D2, "/run-async/T1?wait=60s");
    let mut waiting = Box::pin(waiting);
    // No node has a slot yet, so the poll must keep waiting.
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut waiting).await.is_err());
    cluster.add_fake_node("n2", Slots(1)).await;
    let done = tokio::time::timeout(crate::support::WAIT_TIMEOUT, waiting)
        .await
        .expect("the completion ends the poll");
    assert_eq!((done.status, &done.json["status"]["id"]), (200, &json!("COMPLETED")), "{}", done.text);
    // A poll of a completed or unknown run returns immediately.
    let again =
        tokio::time::timeout(crate::support::WAIT_TIMEOUT, cluster.get(D1, "/run-async/T1?wait=60s")).await;
    assert_eq!(again.expect("the poll does not wait").json["status"]["id"], "COMPLETED");
    let unknown =
        tokio::time::timeout(crate::support::WAIT_TIMEOUT, cluster.get(D1, "/run-async/none?wait=60s")).await;
    assert_eq!(unknown.expect("the poll does not wait").status, 404);
    cluster.stop().await;
}

#[tokio::test]
async fn a_long_poll_that_times_out_returns_the_current_status() {
    let (cluster, _) = start_with_blocked_run().await;
    let started_at = Instant::now();
    let response = cluster.get(D2, "/run-async/T1?wait=300ms").await;
    assert_eq!(
        (response.status, &response.json["status"]["id"]),
        (200, &json!("IN_PROGRESS")),
        "{}",
        response.text
    );
    assert!(started_at.elapsed() >= Duration::from_millis(300));
    cluster.stop().await;
}

/// With the revision of an earlier response, a poll returns for any later change of the run or its job, and for no
/// earlier one.
#[tokio::test]
async fn a_long_poll_with_a_revision_returns_at_the_next_change() {
    let (cluster, jar) = start_with_blocked_run().await;
    let launching = || async {
        // The response shows the phase before it is stored. Wait for that write too, because it would count as a change.
        let is_written = cluster.record("/run/T1").contains("LAUNCHING");
        let response = cluster.get(D1, "/run-async/T1").await;
        (is_written && response.json["run"]["phase"] == "LAUNCHING").then_some(response)
    };
    let known = revision(&cluster.until(launching).await);
    // Another run advances the store's revision, but is not a change of this run.
    let other = json!({ "triggerId": "T2", "jarId": jar, "entryClass": BLOCKS_IN_MAIN }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &other).await.status, 200);
    // This poll times out, and returns the newer revision of the store.
    let timed_out = cluster.get(D2, &format!("/run-async/T1?wait=300ms&revision={known}")).await;
    assert!(revision(&timed_out) > known, "{}", timed_out.text);
    let path = format!("/run-async/T1?wait=60s&revision={}", revision(&timed_out));
    let mut waiting = Box::pin(cluster.get(D2, &path));
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut waiting).await.is_err(), "nothing changed");
    // A cancel request is a change of the job.
    let job = timed_out.json["run"]["jobid"].as_str().unwrap();
    assert_eq!(cluster.send(D1, "PATCH", &format!("/jobs/{job}"), &[], vec![]).await.status, 202);
    let changed = tokio::time::timeout(crate::support::WAIT_TIMEOUT, waiting)
        .await
        .expect("the cancel request ends the poll");
    assert_eq!(changed.status, 200, "{}", changed.text);
    // A change between two polls is not missed: the second poll returns immediately.
    let path = format!("/run-async/T1?wait=60s&revision={known}");
    let missed = tokio::time::timeout(crate::support::WAIT_TIMEOUT, cluster.get(D1, &path))
        .await
        .expect("the poll does not wait");
    assert_eq!(missed.status, 200);
    cluster.stop().await;
}

#[tokio::test]
async fn deleting_a_run_ends_its_long_poll() {
    let (cluster, _) = start_with_blocked_run().await;
    let mut waiting = Box::pin(cluster.get(D2, "/run-async/T1?wait=60s"));
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut waiting).await.is_err());
    assert_eq!(cluster.delete(D1, "/run-async/T1").await.status, 200);
    let gone = tokio::time::timeout(crate::support::WAIT_TIMEOUT, waiting)
        .await
        .expect("the deletion ends the poll");
    assert_eq!(gone.status, 404, "{}", gone.text);
    assert!(gone.error().contains("deleted"), "{}", gone.text);
    cluster.stop().await;
}
