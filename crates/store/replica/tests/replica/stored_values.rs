//! Tests that every kind of request can return values that are stored only on disk, and that a hanging disk read does
//! not delay other requests.

use bytes::Bytes;
use etcd_api::convert::txn_to_wire;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use etcd_api::pb::etcdserverpb::response_op::Response as OpResponse;
use etcd_api::pb::mvccpb::KeyValue;
use futures_util::TryStreamExt as _;
use kv_types::{Compare, CompareResult, CompareTarget, KeyRange, Op, RangeRequest, Txn};
use replica::ReplicaOptions;
use replica::restore::{EtcdSource, EtcdState, restore};
use server_runtime::ByteSize;
use tonic::Code;

use crate::http::http;
use crate::rig::{SINGLE_KEY, SingleReplica, TIMEOUT, WatchStream, get, options, put, range, watch_create};

const KEYS: usize = 20;
/// Together the values make a large response, which is read in parts.
const VALUE_BYTES: usize = 100_000;

/// Returns the value of a key. Later keys have values that sort earlier.
fn value(key: usize) -> String {
    format!("{:02}", 99 - key).repeat(VALUE_BYTES / 2)
}

/// Starts a replica without a value cache, and waits until the values of `k00` to `k19` are all in table files.
async fn with_values_on_disk() -> SingleReplica {
    let mut single = SingleReplica::start_with(|options| {
        // Large values move to disk with a store checkpoint. With this threshold, one put makes a checkpoint due.
        options.checkpoint_min_log = ByteSize(VALUE_BYTES as u64);
        options.values_cache = ByteSize(0);
    })
    .await;
    for key in 0..KEYS {
        single.put(&format!("k{key:02}"), &value(key)).await;
    }
    let core = single.replica.raft().core();
    let stored = || core.read().lookup(&RangeRequest::prefix("k")).unwrap().stored_bytes() as usize;
    testkit::eventually_true(TIMEOUT, "a checkpoint", || stored() >= KEYS * VALUE_BYTES).await;
    single
}

fn value_files(single: &SingleReplica) -> impl Iterator<Item = std::path::PathBuf> {
    let files =
        std::fs::read_dir(single.dir.path().join("data/tables")).unwrap().map(|file| file.unwrap().path());
    files.filter(|file| file.to_string_lossy().contains("/values-"))
}

/// Asserts that `kvs` holds exactly the values of the keys with these numbers, in order. Number 3 is the key `k03`.
#[track_caller]
fn assert_values_of_keys<'a>(
    kvs: impl IntoIterator<Item = &'a KeyValue>,
    keys: impl IntoIterator<Item = usize>,
) {
    let found: Vec<_> = kvs.into_iter().map(|kv| kv.value.clone()).collect();
    assert!(
        found == keys.into_iter().map(value).map(Bytes::from).collect::<Vec<_>>(),
        "{} values",
        found.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_writes_and_watches_return_values_from_disk() {
    let mut single = with_values_on_disk().await;
    // Reads: Range, RangeStream, a sorted range, and HTTP.
    assert_values_of_keys(&get(&mut single.kv, "k03").await.kvs, [3]);
    let all = single.kv.range(range("k", "l")).await.unwrap().into_inner();
    assert_eq!(all.count, KEYS as i64);
    assert!(!all.more);
    assert_values_of_keys(&all.kvs, 0..KEYS);
    let parts: Vec<_> =
        single.kv.range_stream(range("k", "l")).await.unwrap().into_inner().try_collect().await.unwrap();
    let parts: Vec<_> = parts.into_iter().filter_map(|part| part.range_response).collect();
    assert_values_of_keys(parts.iter().flat_map(|part| &part.kvs), 0..KEYS);
    assert_eq!(parts.iter().map(|part| part.count).sum::<i64>(), KEYS as i64);
    let smallest = pb::RangeRequest {
        sort_target: SortTarget::Value.into(),
        sort_order: SortOrder::Ascend.into(),
        limit: 2,
        ..range("k", "l")
    };
    assert_values_of_keys(&single.kv.range(smallest).await.unwrap().into_inner().kvs, [19, 18]);
    assert!(http(single.replica.client_addr(), "/kv/k04").await.body.len() > VALUE_BYTES);

    // Watches: a past event now, and the previous value in a live event below.
    let mut history = WatchStream::open(single.channel().await).await;
    history.watch_from_revision(1, "k05", SINGLE_KEY).await;
    assert_values_of_keys(history.next().await.events.iter().flat_map(|event| &event.kv), [5]);
    let mut live = WatchStream::open(single.channel().await).await;
    live.create(pb::WatchCreateRequest { prev_kv: true, ..watch_create("k06", SINGLE_KEY) });
    assert!(live.next().await.created);

    // Transactions, read-only and writing, that compare and read stored values.
    // `value(KEYS)` sorts before every stored value, so the compare holds.
    let target = CompareTarget::Value(value(KEYS).into());
    let compare = vec![Compare { range: KeyRange::prefix("k"), result: CompareResult::Greater, target }];
    for success in [vec![Op::get("k07")], vec![Op::get("k07"), Op::delete("k06")]] {
        let txn = Txn { compare: compare.clone(), success, failure: Vec::new() };
        let response = single.kv.txn(txn_to_wire(txn)).await.unwrap().into_inner();
        let Some(OpResponse::ResponseRange(read)) = &response.responses[0].response else {
            panic!("no range")
        };
        assert_values_of_keys(&read.kvs, [7]);
    }
    assert_values_of_keys(live.next().await.events.iter().flat_map(|event| &event.prev_kv), [6]);

    // Writes that return the previous values.
    let keep = pb::PutRequest { key: "k08".into(), ignore_value: true, prev_kv: true, ..Default::default() };
    assert_values_of_keys(&single.kv.put(keep).await.unwrap().into_inner().prev_kv, [8]);
    let delete = pb::DeleteRangeRequest { key: "k08".into(), range_end: "l".into(), prev_kv: true };
    assert_values_of_keys(&single.kv.delete_range(delete).await.unwrap().into_inner().prev_kvs, 8..KEYS);
    single.replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_hangs_delays_no_other_request() {
    let mut single = with_values_on_disk().await;
    let first = value_files(&single).min().unwrap();
    // Replace the oldest table file, which holds `k00`, with a FIFO. Opening a FIFO blocks until its other end is opened.
    std::fs::remove_file(&first).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&first).status().unwrap().success());

    // The put is applied, but its response hangs on reading the previous value.
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.watch("k00", SINGLE_KEY).await;
    let mut kv = single.kv.clone();
    let replace =
        pb::PutRequest { key: "k00".into(), value: "new".into(), prev_kv: true, ..Default::default() };
    let hanging = tokio::spawn(async move { kv.put(replace).await });
    // The event shows that the put has been applied.
    assert_eq!(watch_stream.next().await.events.len(), 1);
    put(&mut single.kv, "other", "v").await;
    assert_eq!(get(&mut single.kv, "k00").await.kvs[0].value, "new");
    assert!(!hanging.is_finished());

    // Unblock the read. It then fails, because the FIFO does not hold the value.
    let _other_end = std::fs::OpenOptions::new().read(true).write(true).open(&first).unwrap();
    assert_eq!(hanging.await.unwrap().unwrap_err().code(), Code::Unavailable);
    single.replica.shutdown().await;
}

/// Returns the replica's snapshot in a format.
async fn snapshot(single: &SingleReplica, format: &str) -> Result<Vec<u8>, tonic::Status> {
    let mut request = tonic::Request::new(pb::SnapshotRequest {});
    request.metadata_mut().insert(etcd_api::snapshot::FORMAT_HEADER, format.parse().unwrap());
    let chunks = MaintenanceClient::new(single.channel().await).snapshot(request).await?.into_inner();
    chunks.map_ok(|chunk| chunk.blob.to_vec()).try_concat().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_of_both_formats_contain_the_stored_values_and_fail_if_a_file_is_missing() {
    for format in ["native", "etcd"] {
        let single = with_values_on_disk().await;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("snapshot");
        std::fs::write(&file, snapshot(&single, format).await.unwrap()).unwrap();
        // With this low threshold, the restore writes most values to disk while it is still reading the snapshot.
        let options =
            ReplicaOptions { checkpoint_min_log: ByteSize(3 * VALUE_BYTES as u64), ..options(&dir) };
        let (wal_dir, skip_hash_check) = (None, false);
        let (no_revision_bump, revision_bump) = (0, 1);
        // The closures return the commands to apply before the restored cluster starts: none.
        match EtcdSource::of(&file, wal_dir, skip_hash_check) {
            Some(etcd_snapshot) => EtcdState::load(&options, etcd_snapshot)
                .unwrap()
                .restore(no_revision_bump, |_| Vec::new())
                .unwrap(),
            None => restore(&options, &file, revision_bump, |_| Vec::new()).unwrap(),
        };
        let mut restored = SingleReplica::open(options, dir).await;
        assert_values_of_keys(&restored.kv.range(range("k", "l")).await.unwrap().into_inner().kvs, 0..KEYS);
        restored.replica.shutdown().await;

        std::fs::remove_file(value_files(&single).max().unwrap()).unwrap();
        assert_eq!(snapshot(&single, format).await.unwrap_err().code(), Code::Unavailable, "{format}");
        single.replica.abandon().await;
    }
}
