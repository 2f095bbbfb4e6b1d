//! Tests the dispatcher's background tasks that maintain the job indexes and enforce the history's size limit.

use std::sync::Arc;
use std::time::Duration;

use meta_client::Kv;
use meta_types::PutRequest;
use process_kit::ByteSize;
use serde_json::json;

use crate::support::Cluster;

const STATUS: &str = "/job-index-status/v1";

/// Waits until the key that marks the indexes as trusted exists, or until it does not.
async fn until_status(cluster: &Cluster, exists: bool) {
    cluster.until(|| async { (cluster.count(STATUS) == usize::from(exists)).then_some(()) }).await;
}

async fn metric(cluster: &Cluster, dispatcher: usize, name: &str) -> u64 {
    let text = cluster.get(dispatcher, "/metrics").await.text;
    let name = format!("metastore_dispatcher_{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&name));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

#[tokio::test]
async fn the_indexes_are_trusted_only_while_no_process_of_an_earlier_release_is_registered() {
    let cluster = Cluster::start(2).await;
    until_status(&cluster, true).await;
    let lease = cluster.kv.grant(Duration::from_secs(15)).id;
    let value = r#"{"v":1,"roles":["dispatcher"],"boot":"b"}"#.into();
    cluster
        .kv
        .put(PutRequest { key: "/node/old".into(), value, lease, ..PutRequest::default() })
        .await
        .unwrap();
    until_status(&cluster, false).await;
    cluster.kv.revoke(lease);
    until_status(&cluster, true).await;
    cluster.until(|| async { (metric(&cluster, 0, "index_trusted").await == 1).then_some(()) }).await;
    assert_eq!(metric(&cluster, 1, "index_trusted").await, 0, "only one dispatcher does the work");
    cluster.stop().await;
}

#[tokio::test]
async fn a_run_expired_by_the_history_limit_is_410_but_a_retry_is_still_replayed() {
    let mut cluster = Cluster::start(0).await;
    let kv = Arc::new(cluster.kv.clone());
    cluster.add_dispatcher_with(kv, |options| options.history_max_bytes = ByteSize(100)).await;
    cluster.node("n1", 2).await;
    let body =
        json!({ "triggerId": "t", "jarId": cluster.upload().await, "entryClass": "Finish" }).to_string();
    assert_eq!(cluster.post(0, "/run-async", &body).await.status, 200);
    let expired = || metric(&cluster, 0, r#"history_expired_total{kind="job"}"#);
    cluster.until(|| async { (expired().await == 1).then_some(()) }).await;
    assert_eq!(metric(&cluster, 0, "history_limit_bytes").await, 100);
    assert_eq!(cluster.get(0, "/run-async/t").await.status, 410);
    assert_eq!(cluster.post(0, "/run-async", &body).await.header("idempotency-replayed"), Some("true"));
    assert_eq!(cluster.count("/job/") + cluster.count("/job-index/") + cluster.count("/run-index/"), 0);
    cluster.stop().await;
}
