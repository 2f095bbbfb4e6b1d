//! Tests responses above 1 MiB: they arrive intact over gRPC and HTTP, and they count against the response budget, which
//! limits the memory held by unsent responses.

use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use pb::request_op::Request::{RequestDeleteRange, RequestRange, RequestTxn};
use pb::response_op::Response::{ResponseDeleteRange, ResponseRange, ResponseTxn};
use server_runtime::ByteSize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::rig::{SINGLE_KEY, SingleReplica, TIMEOUT, get, range, within};

/// Starts a replica with `count` values of 1 MiB under `v/`. Its budget is so small that one large response uses all of
/// it.
async fn start_with_large_values(count: usize) -> (SingleReplica, KvClient<Channel>) {
    let mut single = SingleReplica::start_with(|options| options.answer_bytes = ByteSize(1 << 20)).await;
    for key in 0..count {
        single.put(&format!("v/{key}"), &"x".repeat(1 << 20)).await;
    }
    let kv = KvClient::new(single.channel().await).max_decoding_message_size(64 << 20);
    (single, kv)
}

fn txn(ops: impl IntoIterator<Item = pb::request_op::Request>) -> pb::TxnRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn delete(key: &'static str, end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.into(), range_end: end.to_owned().into(), prev_kv: true }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_responses_arrive_intact_whether_the_request_is_one_frame_or_many() {
    let (_single, mut kv) = start_with_large_values(4).await;
    // The comparisons use `assert!`, because a failing `assert_eq!` would print megabytes.
    let all = kv.range(range("v/", "v0")).await.unwrap().into_inner().kvs;
    // A request of 40 KB spans several HTTP/2 frames, so it bypasses the single-frame fast path and tonic decodes it.
    let padding = "0".repeat(40_000);
    for end in ["v0".to_owned(), format!("v0{padding}")] {
        assert!(kv.range(range("v/", &end)).await.unwrap().into_inner().kvs == all);
        let read = kv.txn(txn([RequestRange(range("v/", &end))])).await.unwrap().into_inner();
        assert!(matches!(&read.responses[0].response, Some(ResponseRange(range)) if range.kvs == all));
    }
    let deleted = kv.delete_range(delete("v/0", "v/1")).await.unwrap().into_inner();
    assert!(deleted.deleted == 1 && deleted.prev_kvs == all[..1]);
    let deleted = kv.delete_range(delete("v/1", &format!("v/1{padding}"))).await.unwrap().into_inner();
    assert!(deleted.deleted == 1 && deleted.prev_kvs == all[1..2]);
    let nested = txn([RequestTxn(txn([RequestDeleteRange(delete("v/", "v0"))]))]);
    let response = kv.txn(nested).await.unwrap().into_inner();
    let Some(ResponseTxn(inner)) = &response.responses[0].response else { panic!("not a transaction") };
    assert!(
        matches!(&inner.responses[0].response, Some(ResponseDeleteRange(deleted)) if deleted.prev_kvs == all[2..])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_streamed_range_sends_a_large_value_in_its_own_chunk() {
    let (mut single, mut kv) = start_with_large_values(1).await;
    // This key sorts before `v/0`, so the large value must start a second chunk.
    single.put("v/", "small").await;
    let mut chunks = kv.range_stream(range("v/", "v0")).await.unwrap().into_inner();
    let mut keys_per_chunk = Vec::new();
    while let Some(chunk) = chunks.message().await.unwrap() {
        keys_per_chunk.push(chunk.range_response.unwrap().kvs.len());
    }
    assert_eq!(keys_per_chunk, [1, 1]);
}

/// Asserts that another response holds the budget: a read of the large value `held` must fail.
async fn assert_budget_is_held(kv: &mut KvClient<Channel>) {
    let mut request = Request::new(range("held", SINGLE_KEY));
    request.set_timeout(Duration::from_millis(500));
    let code = kv.range(request).await.map(drop).unwrap_err().code();
    // On a busy machine the client's own timeout may come first.
    assert!([Code::ResourceExhausted, Code::Cancelled, Code::DeadlineExceeded].contains(&code), "{code}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_http_page_or_delete_response_holds_the_budget() {
    let (mut single, mut kv) = start_with_large_values(8).await;
    single.put("held", &"x".repeat(1 << 20)).await;
    let address = single.replica.client_addr();

    // An HTTP client with a small receive buffer reads only the first byte of its response.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 << 10).unwrap();
    let mut page: TcpStream = socket.connect(address).await.unwrap();
    page.write_all(b"GET /kv/v/?prefix=1 HTTP/1.0\r\n\r\n").await.unwrap();
    within("the response head", page.read_u8()).await.unwrap();
    assert_budget_is_held(&mut kv).await;
    let mut text = String::new();
    within("the page", page.read_to_string(&mut text)).await.unwrap();
    let json: serde_json::Value = serde_json::from_str(text.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_eq!(json["count"], 8);
    assert_eq!(json["more"], false);
    assert_eq!(json["kvs"][7]["key"], "v/7");

    // A gRPC client has a flow-control window of one byte, so its response stays in the replica's memory.
    let small_window =
        Channel::from_shared(format!("http://{address}")).unwrap().initial_stream_window_size(1);
    let small_window = KvClient::new(small_window.connect().await.unwrap());
    let mut small_window = small_window.max_decoding_message_size(64 << 20);
    let unread = tokio::spawn(async move { small_window.delete_range(delete("v/", "v0")).await.map(drop) });
    // The client never gets the response, so only this metric shows that the replica has handled the delete.
    let handled = "metastore_rpc_seconds_count{method=\"DeleteRange\"} 1";
    testkit::eventually_true(TIMEOUT, "the delete", || single.replica.metrics().text().contains(handled))
        .await;
    assert_budget_is_held(&mut kv).await;
    // Canceling the call releases the budget, so the large read succeeds.
    unread.abort();
    assert_eq!(get(&mut kv, "held").await.count, 1);
}
