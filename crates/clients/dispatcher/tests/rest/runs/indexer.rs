//! Tests the dispatcher's background tasks that maintain the job indexes and enforce the history's size limit.

use std::sync::Arc;

use kv_types::{Op, Txn};
use serde_json::json;
use server_runtime::ByteSize;

use crate::support::fake_node::FINISHES;
use crate::support::{Cluster, D1, D2, Slots};

/// This key exists while the indexes are trusted to be complete.
const STATUS: &str = "/job-index-status/v1";

async fn until_indexes_trusted(cluster: &Cluster) {
    cluster.until_true(|| async { cluster.count(STATUS) == 1 }).await;
}

async fn metric(cluster: &Cluster, dispatcher: usize, name: &str) -> u64 {
    let text = cluster.get(dispatcher, "/metrics").await.text;
    let name = format!("metastore_dispatcher_{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&name));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

#[tokio::test]
async fn one_dispatcher_rebuilds_the_indexes_after_their_status_is_deleted() {
    let cluster = Cluster::with_dispatchers(2).await;
    until_indexes_trusted(&cluster).await;
    cluster.kv.apply_txn(&Txn { success: vec![Op::delete(STATUS)], ..Txn::default() }).unwrap();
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
