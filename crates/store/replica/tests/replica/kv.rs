//! Tests the KV service: errors and edge cases that must match etcd, size limits, the quota, and restarts.

use bytes::Bytes;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use etcd_api::pb::etcdserverpb::request_op::Request;
use etcd_api::pb::etcdserverpb::response_op::Response;
use etcd_api::status::{ErrorClass, classify};
use server_runtime::ByteSize;
use tonic::Code;
use tonic::transport::Channel;

use crate::rig::{SINGLE_KEY, SingleReplica, assert_rejected, get, range, within};

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value: "v".into(), ..Default::default() }
}

fn delete(key: &str, end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), prev_kv: false }
}

fn txn(success: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let op = |request| pb::RequestOp { request: Some(request) };
    pb::TxnRequest { success: success.into_iter().map(op).collect(), ..Default::default() }
}

fn compare(key: &str, target: CompareTarget, result: CompareResult, given: TargetUnion) -> pb::Compare {
    pb::Compare {
        key: key.to_owned().into(),
        target: target.into(),
        result: result.into(),
        target_union: Some(given),
        range_end: Bytes::new(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_fail_with_etcds_errors() {
    let mut single = SingleReplica::start().await;
    let kv = &mut single.kv;
    let invalid = Code::InvalidArgument;
    assert_rejected(kv.put(put("")).await, invalid, "etcdserver: key is not provided");
    assert_rejected(kv.range(range("", SINGLE_KEY)).await, invalid, "etcdserver: key is not provided");
    assert_rejected(
        kv.delete_range(delete("", SINGLE_KEY)).await,
        invalid,
        "etcdserver: key is not provided",
    );
    let missing = pb::PutRequest { value: Bytes::new(), ignore_value: true, ..put("missing") };
    assert_rejected(kv.put(missing).await, invalid, "etcdserver: key not found");
    let both = pb::PutRequest { ignore_value: true, ..put("k") };
    assert_rejected(kv.put(both).await, invalid, "etcdserver: value is provided");
    let both = pb::PutRequest { ignore_lease: true, lease: 7, ..put("k") };
    assert_rejected(kv.put(both).await, invalid, "etcdserver: lease is provided");
    let unknown = pb::PutRequest { lease: 7, ..put("k") };
    assert_rejected(kv.put(unknown).await, Code::NotFound, "etcdserver: requested lease not found");
    // The limit is 128 operations.
    let too_many = txn((0..129).map(|i| Request::RequestPut(put(&format!("k{i}")))));
    assert_rejected(kv.txn(too_many).await, invalid, "etcdserver: too many operations in txn request");
    let put_twice = txn([Request::RequestPut(put("q")), Request::RequestPut(put("q"))]);
    assert_rejected(kv.txn(put_twice).await, invalid, "etcdserver: duplicate key given in txn request");
    // The range end `\0` selects all keys from `a` on.
    let put_in_deleted_range =
        txn([Request::RequestDeleteRange(delete("a", "\0")), Request::RequestPut(put("b"))]);
    assert_rejected(
        kv.txn(put_in_deleted_range).await,
        invalid,
        "etcdserver: duplicate key given in txn request",
    );
    let bad_sort = pb::RangeRequest { sort_target: 99, ..range("a", "z") };
    assert_rejected(kv.range(bad_sort).await, invalid, "etcdserver: invalid sort option");
    let future = "etcdserver: mvcc: required revision is a future revision";
    let ahead = pb::RangeRequest { revision: 1_000_000_000, ..range("a", SINGLE_KEY) };
    assert_rejected(kv.range(ahead).await, Code::OutOfRange, future);
    let ahead = pb::CompactionRequest { revision: 1_000_000_000, physical: false };
    assert_rejected(kv.compact(ahead).await, Code::OutOfRange, future);
    let put_twice_nested =
        txn([Request::RequestPut(put("q")), Request::RequestTxn(txn([Request::RequestPut(put("q"))]))]);
    assert_rejected(
        kv.txn(put_twice_nested).await,
        invalid,
        "etcdserver: duplicate key given in txn request",
    );
    assert_eq!(
        get(kv, "k").await.header.unwrap().revision,
        1,
        "a rejected request must not change the revision"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_size_limits_match_etcd() {
    let mut single = SingleReplica::start().await;
    let big = |bytes| pb::PutRequest { value: vec![b'x'; bytes].into(), ..put("big") };
    let kv = &mut single.kv;
    // The request limit is 1.5 MiB, and the gRPC message limit is 2 MiB.
    assert_rejected(
        kv.put(big(1536 * 1024)).await,
        Code::InvalidArgument,
        "etcdserver: request is too large",
    );
    within("a put of 1.4 MiB", kv.put(big(1400 * 1024))).await.unwrap();
    let status = kv.put(big(3 << 20)).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    // The message goes on with the last digits of the size, which is 3 MiB (3145728 bytes) plus the encoding overhead.
    assert!(status.message().starts_with("grpc: received message larger than max (31457"), "{status:?}");
    assert_eq!(get(kv, "big").await.kvs[0].value.len(), 1400 * 1024);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_has_etcds_bounds_and_a_compacted_read_reports_the_compact_revision() {
    let mut single = SingleReplica::start().await;
    // The values "0" to "4" get the revisions 2 to 6.
    for i in 0..5 {
        single.put("k", &i.to_string()).await;
    }
    let kv = &mut single.kv;
    let compact = |revision| pb::CompactionRequest { revision, physical: true };
    kv.compact(compact(4)).await.unwrap();
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    for revision in [4, 3, 0, -1] {
        assert_rejected(kv.compact(compact(revision)).await, Code::OutOfRange, compacted);
    }
    let status = kv.range(pb::RangeRequest { revision: 3, ..range("k", SINGLE_KEY) }).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::OutOfRange, compacted));
    assert_eq!(classify(&status), ErrorClass::Compacted { compact_revision: 4 });
    let at = kv.range(pb::RangeRequest { revision: 4, ..range("k", SINGLE_KEY) }).await.unwrap().into_inner();
    assert_eq!(at.kvs[0].value, "2");
    assert_eq!(at.header.unwrap().revision, 6, "the header has the current revision");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_and_empty_writes_do_not_move_the_revision() {
    let mut single = SingleReplica::start().await;
    assert_eq!(single.put("a", "1").await, 2);
    let kv = &mut single.kv;
    let none = kv.delete_range(delete("none", SINGLE_KEY)).await.unwrap().into_inner();
    assert_eq!(none.deleted, 0);
    assert_eq!(none.header.unwrap().revision, 2);
    let read = kv.txn(txn([Request::RequestRange(range("a", SINGLE_KEY))])).await.unwrap().into_inner();
    assert_eq!(read.header.unwrap().revision, 2);
    let empty = kv.txn(pb::TxnRequest::default()).await.unwrap().into_inner();
    assert!(empty.succeeded && empty.header.unwrap().revision == 2);
    let delete_nothing = txn([Request::RequestDeleteRange(delete("none", SINGLE_KEY))]);
    assert_eq!(kv.txn(delete_nothing).await.unwrap().into_inner().header.unwrap().revision, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compares_on_a_missing_key_match_etcd() {
    let mut single = SingleReplica::start().await;
    use CompareTarget as T;
    let equal = CompareResult::Equal;
    // The last field is whether the compare holds. A compare of the value of a missing key never holds.
    let cases = [
        (T::Version, equal, TargetUnion::Version(0), true),
        (T::Create, equal, TargetUnion::CreateRevision(0), true),
        (T::Mod, equal, TargetUnion::ModRevision(0), true),
        (T::Lease, equal, TargetUnion::Lease(0), true),
        (T::Value, equal, TargetUnion::Value(Bytes::new()), false),
        (T::Value, CompareResult::NotEqual, TargetUnion::Value("x".into()), false),
    ];
    for (target, result, given, holds) in cases {
        let compare = vec![compare("zz", target, result, given)];
        let request = pb::TxnRequest { compare, ..Default::default() };
        let response = single.kv.txn(request).await.unwrap().into_inner();
        assert_eq!(response.succeeded, holds, "{target:?} {result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_txn_reads_its_own_writes_and_each_response_has_its_revision() {
    let mut single = SingleReplica::start().await;
    single.put("t", "3").await;
    let request = txn([
        Request::RequestRange(range("t", SINGLE_KEY)),
        Request::RequestPut(pb::PutRequest { prev_kv: true, value: "4".into(), ..put("t") }),
        Request::RequestRange(range("t", SINGLE_KEY)),
    ]);
    let response = single.kv.txn(request).await.unwrap().into_inner();
    assert_eq!(response.header.unwrap().revision, 3);
    let [before, put, after] = &response.responses[..] else { panic!("expected three responses") };
    let revision_and_value = |op: &pb::ResponseOp| match op.response.clone().unwrap() {
        Response::ResponseRange(r) => (r.header.unwrap().revision, r.kvs[0].value.clone()),
        other => panic!("{other:?}"),
    };
    assert_eq!(revision_and_value(before), (2, "3".into()));
    assert_eq!(revision_and_value(after), (3, "4".into()));
    let Response::ResponsePut(put) = put.response.clone().unwrap() else { panic!("expected a put response") };
    assert_eq!(put.header.unwrap().revision, 3);
    assert_eq!(put.prev_kv.unwrap().value, "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_supports_limits_filters_and_sorting() {
    let mut single = SingleReplica::start().await;
    for (key, value) in [("key1", "5"), ("key2", "4"), ("key3", "3"), ("key4", "2"), ("key5", "1")] {
        single.put(key, value).await;
    }
    let kv = &mut single.kv;
    let mut read = async |request: pb::RangeRequest| kv.range(request).await.unwrap().into_inner();
    let limited = read(pb::RangeRequest { limit: 2, ..range("key1", "key5") }).await;
    assert_eq!(limited.count, 4);
    assert!(limited.more);
    assert_eq!(limited.kvs.len(), 2);
    // Only `key5` has revision 6. As in etcd, `count` ignores the filter.
    let filtered = read(pb::RangeRequest { min_mod_revision: 6, ..range("key", "kez") }).await;
    assert_eq!(filtered.count, 5);
    assert!(!filtered.more);
    assert_eq!(filtered.kvs.len(), 1);
    let counted = read(pb::RangeRequest { count_only: true, limit: 1, ..range("key", "kez") }).await;
    assert_eq!(counted.count, 5);
    assert!(!counted.more);
    assert_eq!(counted.kvs.len(), 0);
    let keys_only = read(pb::RangeRequest { keys_only: true, ..range("key", "kez") }).await;
    assert!(keys_only.kvs.iter().all(|kv| kv.value.is_empty() && kv.mod_revision > 1));
    let (sort_order, sort_target) = (SortOrder::Ascend.into(), SortTarget::Value.into());
    let sorted = read(pb::RangeRequest { sort_order, sort_target, limit: 2, ..range("key", "kez") }).await;
    let keys: Vec<_> = sorted.kvs.iter().map(|kv| kv.key.clone()).collect();
    assert_eq!(keys, ["key5", "key4"]);
    let reversed = read(range("key5", "key1")).await;
    assert_eq!(reversed.count, 0);
    assert_eq!(reversed.kvs.len(), 0);
    let serializable = read(pb::RangeRequest { serializable: true, ..range("key1", SINGLE_KEY) }).await;
    assert_eq!(serializable.kvs.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_stream_returns_the_same_keys_as_range() {
    let mut single = SingleReplica::start().await;
    // The 4,000 values total 1.6 MB, which is more than one chunk of the stream holds (512 KiB).
    for chunk in 0..40 {
        let puts = (0..100).map(|i| {
            let value = vec![b'v'; 400].into();
            Request::RequestPut(pb::PutRequest { value, ..put(&format!("k{:05}", chunk * 100 + i)) })
        });
        within("a txn", single.kv.txn(txn(puts))).await.unwrap();
    }
    let whole = single.kv.range(range("k", "l")).await.unwrap().into_inner();
    assert_eq!(whole.count, 4000);
    assert_eq!(whole.kvs.len(), 4000);
    let mut chunks = single.kv.range_stream(range("k", "l")).await.unwrap().into_inner();
    let mut kvs = Vec::new();
    let mut parts = 0;
    let mut final_chunk = None;
    while let Some(chunk) = within("a chunk", chunks.message()).await.unwrap() {
        let mut chunk = chunk.range_response.unwrap();
        assert!(final_chunk.is_none(), "the header is in the last chunk only");
        kvs.append(&mut chunk.kvs);
        if chunk.header.is_some() {
            final_chunk = Some(chunk);
        }
        parts += 1;
    }
    assert!(parts > 1);
    let final_chunk = final_chunk.expect("a chunk with a header");
    assert_eq!(final_chunk.header.unwrap().revision, whole.header.unwrap().revision);
    assert_eq!(final_chunk.count, 4000);
    assert!(!final_chunk.more);
    assert_eq!(kvs, whole.kvs);
    // Unlike Range, RangeStream does not support a descending order.
    let sorted = pb::RangeRequest { sort_order: SortOrder::Descend.into(), ..range("k", "l") };
    assert_eq!(single.kv.range_stream(sorted).await.unwrap_err().code(), Code::Unimplemented);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_acknowledged_writes_and_the_revision() {
    let mut single = SingleReplica::start().await;
    for i in 0..50 {
        single.put(&format!("k{i}"), "v").await;
    }
    single.kv.delete_range(delete("k49", SINGLE_KEY)).await.unwrap();
    // An empty store is at revision 1, so 50 puts and a delete lead to revision 52. The delete is the last
    // write, so no live key has that revision, and the restart must recover it from a compacted store.
    single.kv.compact(pb::CompactionRequest { revision: 52, physical: true }).await.unwrap();
    let mut single = single.restart().await;
    let all = single.kv.range(range("k", "l")).await.unwrap().into_inner();
    assert_eq!(all.count, 49);
    assert_eq!(all.header.unwrap().revision, 52);
    assert_eq!(single.put("k49", "again").await, 53);
}

/// Asserts that disarming the quota's NOSPACE alarm fails with an explanation, rather than succeeding without effect.
/// The alarm clears by itself when keys are deleted.
async fn assert_disarm_is_rejected_with_advice(maintenance: &mut MaintenanceClient<Channel>) {
    let request = |action: AlarmAction, member_id| pb::AlarmRequest {
        action: action.into(),
        member_id,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let any_member = 0;
    let raised = maintenance.alarm(request(AlarmAction::Get, any_member)).await.unwrap().into_inner().alarms;
    let [alarm] = &raised[..] else { panic!("expected one alarm, got {raised:?}") };
    // With a wrong member id, the error lists the active alarm instead.
    let wrong_member = 7;
    for (member_id, expected) in [(alarm.member_id, "delete keys"), (wrong_member, "alarm:NOSPACE")] {
        let error = maintenance.alarm(request(AlarmAction::Deactivate, member_id)).await.unwrap_err();
        assert!(error.message().contains(expected), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_the_quota_puts_are_rejected_until_keys_are_deleted() {
    let mut single = SingleReplica::start_with(|options| options.quota = ByteSize(100_000)).await;
    let kilobyte = "x".repeat(1000);
    let full = async {
        for i in 0.. {
            let request = pb::PutRequest { value: kilobyte.clone().into(), ..put(&format!("k{i:05}")) };
            if let Err(status) = single.kv.put(request).await {
                return status;
            }
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        unreachable!()
    };
    let status = within("the quota to be exceeded", full).await;
    let text = "etcdserver: mvcc: database space exceeded";
    assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, text));
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 1 };
    assert_rejected(single.lease.lease_grant(grant).await, Code::ResourceExhausted, text);
    let more = txn([Request::RequestPut(put("k"))]);
    assert_rejected(single.kv.txn(more).await, Code::ResourceExhausted, text);
    // Requests that add no data still succeed.
    let read = get(&mut single.kv, "k00000").await;
    assert!(!read.kvs.is_empty());
    single.kv.txn(txn([Request::RequestRange(range("k", "l"))])).await.unwrap();
    let revision = read.header.unwrap().revision;
    single.kv.compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
    let mut maintenance = MaintenanceClient::new(single.channel().await);
    maintenance.defragment(pb::DefragmentRequest {}).await.unwrap();
    assert_disarm_is_rejected_with_advice(&mut maintenance).await;
    single.kv.delete_range(delete("k", "l")).await.unwrap();
    let again = async {
        while single.kv.put(put("k")).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    within("puts to be accepted again", again).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_over_its_size_limit_is_compacted_automatically() {
    let mut single = SingleReplica::start_with(|options| options.history_max_bytes = ByteSize(100_000)).await;
    // The 100 versions total 400 KB, four times the limit.
    let value = "x".repeat(4_000);
    let mut last = 0;
    for _ in 0..100 {
        last = single.put("k", &value).await;
    }
    // On a slow machine an early compaction may run between two puts, so wait for one that covers most of them.
    let bounded = async {
        loop {
            let oldest = pb::RangeRequest { revision: 2, ..range("k", SINGLE_KEY) };
            if let Err(status) = single.kv.range(oldest).await {
                let ErrorClass::Compacted { compact_revision } = classify(&status) else {
                    panic!("unexpected error: {status}");
                };
                if compact_revision > 50 {
                    return compact_revision;
                }
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    let compact_revision = within("the compaction", bounded).await;
    assert!(compact_revision <= last, "{compact_revision} of {last}");
    assert_eq!(get(&mut single.kv, "k").await.kvs[0].version, 100, "the current value must survive");
}
