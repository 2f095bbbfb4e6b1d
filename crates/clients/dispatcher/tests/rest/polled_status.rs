//! Tests that a repeated query of a run's status takes one read, and that the remembered response is never stale.

use kv_client::Kv as _;
use kv_types::{DeleteRangeRequest, KeyRange, Op, PutRequest, Txn};
use serde_json::json;

use crate::support::{Cluster, D1, D2, Slots};

async fn submit(cluster: &Cluster, request: serde_json::Value) -> String {
    assert_eq!(cluster.post(D1, "/run-async", &request.to_string()).await.status, 200);
    cluster.get(D1, "/run-async/a").await.json["run"]["jobid"].as_str().unwrap().to_owned()
}

async fn until_finished(cluster: &Cluster, job: &str) {
    cluster.until_completed(D1, "a").await;
    let has_owner = || !cluster.record(&format!("/job-owner/{job}")).is_empty();
    cluster
        .until_true(|| async { cluster.record(&format!("/job/{job}")).contains("FINISHED") && !has_owner() })
        .await;
}

#[tokio::test]
async fn a_repeated_query_takes_one_read_and_has_the_current_revision() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    let _node = cluster.add_fake_node("n", Slots(1)).await;
    let job = submit(&cluster, json!({ "triggerId": "a", "jarId": cluster.upload().await })).await;
    until_finished(&cluster, &job).await;
    let mut first = cluster.get(D2, "/run-async/a").await.json;
    // The first call starts the recording of requests.
    store.take_requests();
    for _ in 0..10 {
        let unrelated = PutRequest { key: "unrelated".into(), ..PutRequest::default() };
        let written = cluster.kv.put(unrelated).await.unwrap().revision;
        let again = cluster.get(D2, "/run-async/a").await.json;
        assert!(again["run"]["revision"].as_i64().unwrap() >= written, "{again}");
        first["run"]["revision"] = again["run"]["revision"].clone();
        assert_eq!(again, first);
    }
    let reads_owner = |op: &Op| matches!(op, Op::Range(read) if read.range.key == "/run-owner/a");
    let is_query = |txn: &&Txn| txn.success.iter().any(reads_owner);
    assert_eq!(store.take_requests().iter().filter(is_query).count(), 10);

    let proxied = cluster.send(D2, "GET", "/run-async/a", &[("x-forwarded-prefix", "/ms")], Vec::new()).await;
    assert_eq!(proxied.json["run"]["output"]["stdout"], format!("/ms/jobs/{job}/attempts/1/stdout"));
    cluster.stop().await;
}

#[tokio::test]
async fn a_remembered_status_follows_a_deleted_job_and_a_reused_trigger_id() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    let stalled = cluster.faulty_store();
    cluster.add_dispatcher(stalled.clone()).await;
    let _node = cluster.add_fake_node("n", Slots(1)).await;
    let request = json!({ "triggerId": "a", "jarId": cluster.upload().await });
    let job = submit(&cluster, request.clone()).await;
    until_finished(&cluster, &job).await;
    let status = async || cluster.get(D2, "/run-async/a").await;
    let expire = async |key: String| {
        let request = DeleteRangeRequest { range: KeyRange::one(key), ..DeleteRangeRequest::default() };
        cluster.kv.delete_range(request).await.unwrap();
    };
    assert_eq!(status().await.json["run"]["job-state"], "FINISHED");
    // Only the read of each request can show the changes.
    stalled.hold_watches(true);
    expire(format!("/job/{job}")).await;
    assert_eq!(status().await.json["run"]["job-state"], json!(null));
    expire("/run/a".into()).await;
    assert_eq!(status().await.status, 410);
    expire("/run-token/a".into()).await;
    assert_eq!(status().await.status, 404);
    let reused = submit(&cluster, request).await;
    assert_ne!(reused, job);
    assert_eq!(status().await.json["run"]["jobid"], reused);
    stalled.hold_watches(false);
    cluster.stop().await;
}
