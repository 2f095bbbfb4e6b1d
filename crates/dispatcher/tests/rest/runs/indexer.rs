//! Tests the dispatcher's background tasks that maintain the job indexes and enforce the history's size limit.

use std::sync::Arc;
use std::time::Duration;

use meta_client::Kv;
use meta_types::PutRequest;
use process_kit::ByteSize;
use serde_json::json;

use crate::support::fake_node::FINISHES;
use crate::support::{Cluster, D1, D2, Slots};

/// This key exists while the indexes are trusted to be complete. An earlier release writes jobs without index entries.
const STATUS: &str = "/job-index-status/v1";

async fn until_indexes_trusted(cluster: &Cluster) {
    cluster.until_true(|| async { cluster.count(STATUS) == 1 }).await;
}

async fn until_indexes_untrusted(cluster: &Cluster) {
    cluster.until_true(|| async { cluster.count(STATUS) == 0 }).await;
}

async fn metric(cluster: &Cluster, dispatcher: usize, name: &str) -> u64 {
    let text = cluster.get(dispatcher, "/metrics").await.text;
    let name = format!("metastore_dispatcher_{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&name));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

#[tokio::test]
async fn the_indexes_are_trusted_only_while_no_process_of_an_earlier_release_is_registered() {
    let cluster = Cluster::with_dispatchers(2).await;
    until_indexes_trusted(&cluster).await;
    let lease = cluster.kv.grant(Duration::from_secs(15)).id;
    // A registration without capabilities, as an earlier release writes it.
    let value = r#"{"v":1,"roles":["dispatcher"],"boot":"b"}"#.into();
    cluster
        .kv
        .put(PutRequest { key: "/node/old".into(), value, lease, ..PutRequest::default() })
        .await
        .unwrap();
    until_indexes_untrusted(&cluster).await;
    cluster.kv.revoke(lease);
    until_indexes_trusted(&cluster).await;
    cluster.until_true(|| async { metric(&cluster, D1, "index_trusted").await == 1 }).await;
    assert_eq!(metric(&cluster, D2, "index_trusted").await, 0, "only one dispatcher does the work");
    cluster.stop().await;
}

#[tokio::test]
async fn a_run_expired_by_the_history_limit_is_410_but_a_retry_is_still_replayed() {
    let mut cluster = Cluster::without_dispatchers();
    let kv = Arc::new(cluster.kv.clone());
    // A single ended job exceeds this limit, so the job and its run are deleted. The run's token stays, to detect
    // retries.
    cluster.add_dispatcher_with(kv, |options| options.history_max_bytes = ByteSize(100)).await;
    cluster.add_fake_node("n1", Slots(2)).await;
    let body =
        json!({ "triggerId": "t", "jarId": cluster.upload().await, "entryClass": FINISHES }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    let expired = || metric(&cluster, D1, r#"history_expired_total{kind="job"}"#);
    cluster.until_true(|| async { expired().await == 1 }).await;
    assert_eq!(metric(&cluster, D1, "history_limit_bytes").await, 100);
    assert_eq!(cluster.get(D1, "/run-async/t").await.status, 410);
    assert_eq!(cluster.post(D1, "/run-async", &body).await.header("idempotency-replayed"), Some("true"));
    assert_eq!(cluster.count("/job/") + cluster.count("/job-index/") + cluster.count("/run-index/"), 0);
    cluster.stop().await;
}
