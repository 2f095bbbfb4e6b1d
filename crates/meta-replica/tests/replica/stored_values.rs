//! Tests that every call returns values that are on disk, and that a read which hangs delays no other request.

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use meta_api::convert::txn_to_wire;
use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use meta_api::pb::etcdserverpb::response_op::Response as OpResponse;
use meta_api::pb::mvccpb::KeyValue;
use meta_replica::ReplicaOptions;
use meta_replica::restore::{EtcdSource, EtcdState, restore};
use meta_types::{Compare, CompareResult, CompareTarget, KeyRange, Op, RangeRequest, Txn};
use process_kit::ByteSize;
use tonic::Code;

use crate::http::http;
use crate::rig::{Lone, PATIENCE, Watching, get, on, options, put, range};

const KEYS: usize = 20;
/// Together the values make a large response, which is read in parts.
const VALUE_BYTES: usize = 100_000;

/// Later keys have smaller values.
fn value(key: usize) -> String {
    format!("{:02}", 99 - key).repeat(VALUE_BYTES / 2)
}

/// Starts a replica without a cache, whose keys `k00` and so on are all on disk.
async fn with_values_on_disk() -> Lone {
    let mut lone = Lone::start_with(|options| {
        (options.checkpoint_min_log, options.values_cache) = (ByteSize(VALUE_BYTES as u64), ByteSize(0));
    })
    .await;
    for key in 0..KEYS {
        lone.put(&format!("k{key:02}"), &value(key)).await;
    }
    let core = lone.replica.raft().core();
    let stored = || core.read().lookup(&RangeRequest::prefix("k")).unwrap().stored_bytes() as usize;
    testkit::eventually_true(PATIENCE, "a checkpoint", || stored() >= KEYS * VALUE_BYTES).await;
    lone
}

fn value_files(lone: &Lone) -> impl Iterator<Item = std::path::PathBuf> {
    let files =
        std::fs::read_dir(lone.dir.path().join("data/tables")).unwrap().map(|file| file.unwrap().path());
    files.filter(|file| file.to_string_lossy().contains("/values-"))
}

#[track_caller]
fn assert_values<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>, keys: impl IntoIterator<Item = usize>) {
    let found: Vec<_> = kvs.into_iter().map(|kv| kv.value.clone()).collect();
    assert!(
        found == keys.into_iter().map(value).map(Bytes::from).collect::<Vec<_>>(),
        "{} values",
        found.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_writes_and_watches_return_values_from_disk() {
    let mut lone = with_values_on_disk().await;
    assert_values(&get(&mut lone.kv, "k03").await.kvs, [3]);
    let all = lone.kv.range(range("k", "l")).await.unwrap().into_inner();
    assert_eq!((all.count, all.more), (KEYS as i64, false));
    assert_values(&all.kvs, 0..KEYS);
    let parts: Vec<_> =
        lone.kv.range_stream(range("k", "l")).await.unwrap().into_inner().try_collect().await.unwrap();
    let parts: Vec<_> = parts.into_iter().filter_map(|part| part.range_response).collect();
    assert_values(parts.iter().flat_map(|part| &part.kvs), 0..KEYS);
    assert_eq!(parts.iter().map(|part| part.count).sum::<i64>(), KEYS as i64);
    let smallest = pb::RangeRequest { sort_target: 4, sort_order: 1, limit: 2, ..range("k", "l") };
    assert_values(&lone.kv.range(smallest).await.unwrap().into_inner().kvs, [19, 18]);
    assert!(http(lone.replica.client_addr(), "/kv/k04").await.1.len() > VALUE_BYTES);

    let mut history = Watching::open(lone.channel().await).await;
    history.watch("k05", "", 1).await;
    assert_values(history.next().await.events.iter().flat_map(|event| &event.kv), [5]);
    let mut live = Watching::open(lone.channel().await).await;
    live.create(pb::WatchCreateRequest { prev_kv: true, ..on("k06", "", 0) });
    assert!(live.next().await.created);

    let target = CompareTarget::Value(value(KEYS).into());
    let compare = vec![Compare { range: KeyRange::prefix("k"), result: CompareResult::Greater, target }];
    for success in [vec![Op::get("k07")], vec![Op::get("k07"), Op::delete("k06")]] {
        let txn = Txn { compare: compare.clone(), success, failure: Vec::new() };
        let response = lone.kv.txn(txn_to_wire(txn)).await.unwrap().into_inner();
        let Some(OpResponse::ResponseRange(read)) = &response.responses[0].response else {
            panic!("no range")
        };
        assert_values(&read.kvs, [7]);
    }
    assert_values(live.next().await.events.iter().flat_map(|event| &event.prev_kv), [6]);

    let keep = pb::PutRequest { key: "k08".into(), ignore_value: true, prev_kv: true, ..Default::default() };
    assert_values(&lone.kv.put(keep).await.unwrap().into_inner().prev_kv, [8]);
    let delete = pb::DeleteRangeRequest { key: "k08".into(), range_end: "l".into(), prev_kv: true };
    assert_values(&lone.kv.delete_range(delete).await.unwrap().into_inner().prev_kvs, 8..KEYS);
    lone.replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_hangs_delays_no_other_request() {
    let mut lone = with_values_on_disk().await;
    let first = value_files(&lone).min().unwrap();
    // Opening a FIFO blocks until its other end is opened.
    std::fs::remove_file(&first).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&first).status().unwrap().success());

    let mut watching = Watching::open(lone.channel().await).await;
    watching.watch("k00", "", 0).await;
    let mut kv = lone.kv.clone();
    let replace =
        pb::PutRequest { key: "k00".into(), value: "new".into(), prev_kv: true, ..Default::default() };
    let hanging = tokio::spawn(async move { kv.put(replace).await });
    assert_eq!(watching.next().await.events.len(), 1);
    put(&mut lone.kv, "other", "v").await;
    assert_eq!(get(&mut lone.kv, "k00").await.kvs[0].value, "new");
    assert!(!hanging.is_finished());

    let _other_end = std::fs::OpenOptions::new().read(true).write(true).open(&first).unwrap();
    assert_eq!(hanging.await.unwrap().unwrap_err().code(), Code::Unavailable);
    lone.replica.shutdown().await;
}

/// Returns the replica's snapshot in a format.
async fn snapshot(lone: &Lone, format: &str) -> Result<Vec<u8>, tonic::Status> {
    let mut request = tonic::Request::new(pb::SnapshotRequest {});
    request.metadata_mut().insert(meta_api::snapshot::FORMAT_HEADER, format.parse().unwrap());
    let chunks = MaintenanceClient::new(lone.channel().await).snapshot(request).await?.into_inner();
    chunks.map_ok(|chunk| chunk.blob.to_vec()).try_concat().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_of_both_formats_restore_the_values_or_fail() {
    for format in ["native", "etcd"] {
        let lone = with_values_on_disk().await;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("snapshot");
        std::fs::write(&file, snapshot(&lone, format).await.unwrap()).unwrap();
        // Most values go to disk while the snapshot is read.
        let options =
            ReplicaOptions { checkpoint_min_log: ByteSize(3 * VALUE_BYTES as u64), ..options(&dir) };
        match EtcdSource::of(&file, None, false) {
            Some(source) => EtcdState::load(&options, source).unwrap().restore(0, |_| Vec::new()).unwrap(),
            None => restore(&options, &file, 1, |_| Vec::new()).unwrap(),
        };
        let mut restored = Lone::open(options, dir).await;
        assert_values(&restored.kv.range(range("k", "l")).await.unwrap().into_inner().kvs, 0..KEYS);
        restored.replica.shutdown().await;

        std::fs::remove_file(value_files(&lone).max().unwrap()).unwrap();
        assert_eq!(snapshot(&lone, format).await.unwrap_err().code(), Code::Unavailable, "{format}");
        lone.replica.abandon().await;
    }
}
