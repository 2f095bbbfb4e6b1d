//! Tests records that this binary cannot read, because they are corrupt or have a newer version. A reconciler reports and
//! skips each of them, and keeps processing the others.

use kv_client::{Kv, MemKv};
use kv_types::{DeleteRangeRequest, KeyRange, PutRequest};
use serde_json::{Value, json};

use crate::support::fake_node::FINISHES;
use crate::support::{Cluster, D1, Slots};

/// A record with a version from the future.
const NEWER: &str = r#"{"v":99}"#;

async fn put(kv: &MemKv, key: &str, value: &str) {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
}

/// Waits until the reconciler `name` reports `record` as skipped, and returns all records that it has skipped.
async fn until_skipped(cluster: &Cluster, name: &str, record: &str) -> Value {
    cluster
        .until(|| async {
            let response = cluster.get(D1, "/reconcilers?local=true").await;
            let rows = response.json["reconcilers"].as_array().unwrap().clone();
            let row = rows.into_iter().find(|row| row["name"] == name).unwrap();
            // The API calls skipped records `left-aside`.
            let skipped = &row["left-aside"];
            skipped[record].is_string().then(|| skipped.clone())
        })
        .await
}

#[tokio::test]
async fn an_unreadable_run_does_not_block_other_runs() {
    let cluster = Cluster::with_dispatchers(1).await;
    // This node stores the JAR, but has no slot for a job.
    cluster.add_fake_node("n0", Slots(0)).await;
    let jar = cluster.upload().await;
    let submit = async |trigger: &str| {
        let body = json!({ "triggerId": trigger, "jarId": jar, "entryClass": FINISHES }).to_string();
        let response = cluster.post(D1, "/run-async", &body).await;
        assert_eq!(response.status, 200, "{}", response.text);
        let run = cluster.get(D1, &format!("/run-async/{trigger}")).await;
        run.json["run"]["jobid"].as_str().unwrap().to_owned()
    };
    // While these two runs still wait for a slot, write four unreadable records: the first run's job, a cancel request
    // (not JSON) for the second run's job, a run that sorts before all others, and a drain request for n1.
    let (newer, cancelled) = (submit("A-newer").await, submit("B-cancelled").await);
    put(&cluster.kv, &format!("/job/{newer}"), NEWER).await;
    put(&cluster.kv, &format!("/job-cancel/{cancelled}"), "by hand").await;
    put(&cluster.kv, "/run/0", "{").await;
    put(&cluster.kv, "/node-drain/n1", NEWER).await;
    cluster.add_fake_node("n1", Slots(4)).await;
    cluster.add_fake_node("n2", Slots(4)).await;
    submit("C").await;
    cluster.until_completed(D1, "C").await;

    let runs = until_skipped(&cluster, "runs", "/run/A-newer").await;
    assert_eq!(
        runs["/run/A-newer"],
        format!("/job/{newer}: record version 99 is newer than the supported version 1: use a newer binary")
    );
    assert!(runs["/run/0"].as_str().unwrap().starts_with("not a readable record"), "{runs}");
    let placement = until_skipped(&cluster, "placement", &format!("/job/{cancelled}")).await;
    assert!(placement[format!("/job/{newer}")].is_string(), "{placement}");

    // After the corrupt record is deleted, the reconciler stops reporting it.
    let range = KeyRange::one("/run/0");
    cluster.kv.delete_range(DeleteRangeRequest { range, prev_kv: false }).await.unwrap();
    cluster
        .until_true(|| async {
            let response = cluster.get(D1, "/reconcilers?local=true").await;
            let runs =
                response.json["reconcilers"].as_array().unwrap().iter().find(|row| row["name"] == "runs");
            runs.unwrap()["left-aside"]["/run/0"].is_null()
        })
        .await;
    cluster.stop().await;
}

#[tokio::test]
async fn an_unreadable_manifest_does_not_block_the_collection_of_others() {
    let cluster = Cluster::with_dispatchers(1).await;
    put(&cluster.kv, "/icp/manifest/a", NEWER).await;
    put(&cluster.kv, "/icp/manifest/b", r#"{"v":1,"files":[]}"#).await;
    cluster.until_true(|| async { cluster.record("/icp/manifest/b").is_empty() }).await;
    until_skipped(&cluster, "packages", "/icp/manifest/a").await;
    assert_eq!(cluster.record("/icp/manifest/a"), NEWER);
    cluster.stop().await;
}
