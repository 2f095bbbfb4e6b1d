//! Tests that admission and long polls, which use the watch cache, stay correct while it lags.

use std::sync::Arc;
use std::time::Duration;

use client_runtime::watch_cache::WatchCache;
use kv_client::Kv as _;
use kv_types::PutRequest;
use serde_json::json;
use server_runtime::Readiness;
use tokio::time::timeout;

use crate::support::{Cluster, D1, D2, Slots, WAIT_TIMEOUT};

#[tokio::test]
async fn a_stalled_cache_neither_admits_a_deleted_jar_nor_rejects_a_new_one() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    let stalled = cluster.faulty_store();
    cluster.add_dispatcher(stalled.clone()).await;
    // The node stores the JARs, but has no slots, so an admitted run stays in progress.
    let _node = cluster.add_fake_node("n", Slots(0)).await;
    let request = |trigger: &str, jar: &str| json!({ "triggerId": trigger, "jarId": jar }).to_string();
    let old = cluster.upload().await;
    // From here on, the cache of d2 misses both the new JAR and the deletion of the old one.
    stalled.hold_watches(true);
    let new = cluster.upload().await;
    assert_eq!(cluster.delete(D1, &format!("/jars/{old}")).await.status, 200);
    assert_eq!(cluster.post(D2, "/run-async", &request("old", &old)).await.status, 404);
    assert_eq!(cluster.post(D2, "/run-async", &request("new", &new)).await.status, 200);
    let polled = cluster.get(D2, "/run-async/new?wait=50ms").await;
    assert_eq!(polled.json["status"]["id"], "IN_PROGRESS", "{}", polled.text);
    stalled.hold_watches(false);
    cluster.stop().await;
}

#[tokio::test]
async fn a_waiter_is_woken_by_its_own_key_only() {
    let cluster = Cluster::without_dispatchers();
    let kv = Arc::new(cluster.kv.clone());
    let cache = WatchCache::start_selected(
        kv,
        Default::default(),
        kv_client::AllKeys,
        Readiness::new(),
        &cluster.shutdown,
    );
    // Writes a key, and returns the first view of the cache that includes the write.
    let put = async |key: &'static str| {
        let revision =
            cluster.kv.put(PutRequest { key: key.into(), ..PutRequest::default() }).await.unwrap().revision;
        cluster.until(|| cache.view_at(revision)).await
    };
    let seen = put("/node/a").await;
    let mut waiting = Box::pin(cache.view_after_change(&seen, b"/node/a"));
    assert!(timeout(Duration::ZERO, &mut waiting).await.is_err(), "the waiter must still be pending");
    put("/node/b").await;
    assert!(timeout(Duration::ZERO, &mut waiting).await.is_err(), "the waiter must still be pending");
    let changed = put("/node/a").await;
    assert_eq!(timeout(WAIT_TIMEOUT, waiting).await.unwrap().revision(), changed.revision());
    // A change that preceded the call is not missed.
    timeout(WAIT_TIMEOUT, cache.view_after_change(&seen, b"/node/a")).await.unwrap();
    cluster.stop().await;
}
