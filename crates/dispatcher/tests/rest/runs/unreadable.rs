//! Records that this binary cannot read, of a newer version or damaged by hand: each is named, all others go on.

use meta_client::{Kv, MemKv};
use meta_types::{DeleteRangeRequest, KeyRange, PutRequest};
use serde_json::{Value, json};

use crate::support::Cluster;

/// Of a version that nobody knows yet.
const NEWER: &str = r#"{"v":99}"#;

async fn put(kv: &MemKv, key: &str, value: &str) {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
}

/// What a reconciler leaves aside, once it names this record.
async fn left_aside(cluster: &Cluster, name: &str, record: &str) -> Value {
    cluster
        .until(|| async {
            let answer = cluster.get(0, "/reconcilers?local=true").await;
            let rows = answer.json["reconcilers"].as_array().unwrap().clone();
            let row = rows.into_iter().find(|row| row["name"] == name).unwrap();
            Some(row["left-aside"].clone()).filter(|aside| aside[record].is_string())
        })
        .await
}

#[tokio::test]
async fn a_run_whose_records_cannot_be_read_stops_no_other() {
    let cluster = Cluster::start(1).await;
    // Holds the JAR and takes no job.
    cluster.node("n0", 0).await;
    let jar = cluster.upload().await;
    let submit = async |trigger: &str| {
        let body = json!({ "triggerId": trigger, "jarId": jar, "entryClass": "Finish" }).to_string();
        let answer = cluster.post(0, "/run-async", &body).await;
        assert_eq!(answer.status, 200, "{}", answer.text);
        let run = cluster.get(0, &format!("/run-async/{trigger}")).await;
        run.json["run"]["jobid"].as_str().unwrap().to_owned()
    };
    // Nobody runs them yet.
    let (newer, cancelled) = (submit("A-newer").await, submit("B-cancelled").await);
    put(&cluster.kv, &format!("/job/{newer}"), NEWER).await;
    put(&cluster.kv, &format!("/job-cancel/{cancelled}"), "by hand").await;
    put(&cluster.kv, "/run/0", "{").await;
    put(&cluster.kv, "/node-drain/n1", NEWER).await;
    cluster.node("n1", 4).await;
    cluster.node("n2", 4).await;
    submit("C").await;
    cluster.completed(0, "C").await;

    let runs = left_aside(&cluster, "runs", "/run/A-newer").await;
    assert_eq!(
        runs["/run/A-newer"],
        format!("/job/{newer}: record version 99 is newer than the supported version 1: use a newer binary")
    );
    assert!(runs["/run/0"].as_str().unwrap().starts_with("not a readable record"), "{runs}");
    let placement = left_aside(&cluster, "placement", &format!("/job/{cancelled}")).await;
    assert!(placement[format!("/job/{newer}")].is_string(), "{placement}");

    // Mended, it goes on by itself.
    let range = KeyRange::one("/run/0");
    cluster.kv.delete_range(DeleteRangeRequest { range, prev_kv: false }).await.unwrap();
    cluster
        .until(|| async {
            let answer = cluster.get(0, "/reconcilers?local=true").await;
            let runs =
                answer.json["reconcilers"].as_array().unwrap().iter().find(|row| row["name"] == "runs");
            runs.unwrap()["left-aside"]["/run/0"].is_null().then_some(())
        })
        .await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_manifest_that_cannot_be_read_stops_no_other_from_being_collected() {
    let cluster = Cluster::start(1).await;
    put(&cluster.kv, "/icp/manifest/a", NEWER).await;
    put(&cluster.kv, "/icp/manifest/b", r#"{"v":1,"files":[]}"#).await;
    cluster.until(|| async { cluster.record("/icp/manifest/b").is_empty().then_some(()) }).await;
    left_aside(&cluster, "packages", "/icp/manifest/a").await;
    assert_eq!(cluster.record("/icp/manifest/a"), NEWER);
    cluster.stop().await;
}
