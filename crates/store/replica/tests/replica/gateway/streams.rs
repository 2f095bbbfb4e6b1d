//! Tests the JSON gateway's streaming and long-running calls: watches, keep-alives, elections and locks.
//!
//! Keys and names in JSON bodies are in base64: `aw==` is `k`, `ZQ==` is `e`, and `bA==` is `l`.

use serde_json::json;
use tonic::Code;

use super::await_metric;
use super::client::{Exchange, post};
use crate::http::HttpResponse;
use crate::rig::SingleReplica;

/// Creates a watch on the key `k`.
const WATCH: &str = r#"{"create_request":{"key":"aw=="}}"#;

#[tokio::test]
async fn a_watch_streams_both_ways_and_outlives_its_request_body() {
    let mut single = SingleReplica::start().await;
    let mut watch = Exchange::open(single.replica.client_addr(), "POST /v3/watch").await;
    watch.send(WATCH).await;
    assert_eq!(watch.message().await["result"]["created"], true);
    // One chunk with two requests: create a second watch (id 1), and cancel the first (id 0, the default).
    watch.send(&format!("{WATCH}\n{}", r#"{"cancel_request":{}}"#)).await;
    watch.finish().await;
    assert_eq!(watch.message().await["result"]["watch_id"], "1");
    assert_eq!(watch.message().await["result"]["canceled"], true);
    // The event is larger than the frames into which the server splits other responses, and must still be one chunk.
    single.put("k", &"v".repeat(300_000)).await;
    let event = watch.message().await;
    assert_eq!(
        event["result"]["events"][0]["kv"]["value"].as_str().unwrap().len(),
        400_000,
        "base64 adds a third"
    );
    post(single.replica.client_addr(), "kv/deleterange", r#"{"key":"aw=="}"#).await;
    let events = json!([{"type": "DELETE", "kv": {"key": "aw==", "mod_revision": "3"}}]);
    assert_eq!(watch.message().await["result"]["events"], events);
}

#[tokio::test]
async fn a_disconnect_ends_a_watch_whether_or_not_its_request_body_has_ended() {
    let single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    for has_ended in [true, false] {
        let mut watch = Exchange::open(addr, "POST /v3/watch").await;
        watch.send(WATCH).await;
        if has_ended {
            watch.finish().await;
        }
        watch.message().await;
        await_metric(addr, &["etcd_debugging_mvcc_watcher_total 1"]).await;
        drop(watch);
        await_metric(addr, &["etcd_debugging_mvcc_watcher_total 0"]).await;
    }
}

#[tokio::test]
async fn an_unread_watch_is_disconnected_when_another_needs_the_response_budget() {
    // Watch streams share a budget of half of `answer_bytes`, so one unread event of 1 MiB exhausts it.
    let mut single =
        SingleReplica::start_with(|options| options.answer_bytes = server_runtime::ByteSize(1 << 20)).await;
    // Write more history than the socket buffers can hold.
    let mut last = 0;
    for _ in 0..24 {
        last = single.put("k", &"v".repeat(1 << 20)).await;
    }
    let addr = single.replica.client_addr();
    let replay = r#"{"create_request":{"key":"aw==","start_revision":2}}"#;
    let _stalled = Exchange::post(addr, "watch", replay).await;
    await_metric(addr, &["etcd_debugging_mvcc_watcher_total 1"]).await;
    let mut reader = Exchange::post(addr, "watch", replay).await;
    assert_eq!(reader.message().await["result"]["created"], true);
    let mut revision = 1;
    while revision < last {
        for event in reader.message().await["result"]["events"].as_array().unwrap() {
            revision += 1;
            assert_eq!(event["kv"]["mod_revision"], revision.to_string());
        }
    }
    // Only the reader's watch is left.
    await_metric(addr, &["etcd_debugging_mvcc_watcher_total 1"]).await;
}

#[tokio::test]
async fn a_keep_alive_stream_responds_to_each_request_and_ends_with_the_request_body() {
    let single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    post(addr, "lease/grant", r#"{"ID":1,"TTL":600}"#).await;
    let mut renewals = Exchange::post(addr, "lease/keepalive", r#"{"ID":"1"}{"ID":2}"#).await;
    assert_eq!(renewals.message().await["result"]["TTL"], "600");
    // Lease 2 does not exist. Its TTL is 0, which the JSON encoding omits.
    let unknown = renewals.message().await;
    assert_eq!(unknown["result"]["ID"], json!("2"));
    assert_eq!(unknown["result"].get("TTL"), None);
    assert!(renewals.message().await.is_null());
    assert_eq!(
        Exchange::post(addr, "lease/keepalive", "").await.text().await,
        HttpResponse { status: 200, body: String::new() }
    );
}

#[tokio::test]
async fn a_stream_error_sets_the_http_status_or_follows_the_messages_already_sent() {
    let single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    // An error before the first message sets the HTTP status.
    let HttpResponse { status, body: invalid } = post(addr, "watch", "{x}").await;
    assert_eq!(status, 400);
    assert_eq!(invalid["error"]["code"], json!(Code::InvalidArgument as i32));
    // `50m` is 50 ms. The election has no leader, so the stream has no message before the deadline.
    let observe =
        Exchange::post_with_headers(addr, "election/observe", "grpc-timeout: 50m\r\n", r#"{"name":"ZQ=="}"#)
            .await;
    let expired =
        json!({"error": {"code": Code::DeadlineExceeded as i32, "message": "context deadline exceeded"}});
    assert_eq!(observe.json().await, HttpResponse { status: 504, body: expired });
    // A later error is the last message of the stream.
    let mut watch = Exchange::open(addr, "POST /v3/watch").await;
    watch.send(WATCH).await;
    watch.message().await;
    watch.send("{x}").await;
    assert_eq!(watch.message().await["error"]["code"], Code::InvalidArgument as i32);
    assert!(watch.message().await.is_null());
}

#[tokio::test]
async fn a_lock_request_waits_for_the_holder_and_leaves_the_queue_on_disconnect() {
    let single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    let lock = r#"{"name":"bA=="}"#;
    // The holder and each waiter have one key, so the number of keys shows the length of the queue.
    let held = post(addr, "lock/lock", lock).await.body;
    let leaving = Exchange::post(addr, "lock/lock", lock).await;
    await_metric(addr, &["etcd_debugging_mvcc_keys_total 2"]).await;
    drop(leaving);
    await_metric(addr, &["etcd_debugging_mvcc_keys_total 1"]).await;
    let waiting = Exchange::post(addr, "lock/lock", lock).await;
    await_metric(addr, &["etcd_debugging_mvcc_keys_total 2"]).await;
    assert_eq!(post(addr, "lock/unlock", &json!({"key": held["key"]}).to_string()).await.status, 200);
    let HttpResponse { status, body: next } = waiting.json().await;
    assert!(status == 200 && next["key"] != held["key"], "{next}");
}
