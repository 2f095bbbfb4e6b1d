//! Tests that `Defragment` removes compacted values from disk, and what happens to reads that still need them.

use std::path::{Path, PathBuf};

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::snapshot::FORMAT_HEADER;
use futures_util::TryStreamExt as _;
use replica::Replica;
use server_runtime::ByteSize;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::rig::{SingleReplica, ThreeReplicas, WatchStream, channel, get, put, range, watch_create, within};

const SECRET: &str = "a-secret-value.";

fn files_with_secret(path: &Path) -> Vec<PathBuf> {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| files_with_secret(&entry.path())).collect();
    }
    let has_secret = String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(SECRET);
    if has_secret { vec![path.to_owned()] } else { Vec::new() }
}

/// Defragments a replica, and returns its `dbSize` before and after.
async fn defragment(replica: &Replica) -> (i64, i64) {
    let mut client = MaintenanceClient::new(channel(replica.client_addr()).await);
    let before = client.status(pb::StatusRequest {}).await.unwrap().into_inner().db_size;
    within("a defragmentation", client.defragment(pb::DefragmentRequest {})).await.unwrap();
    (before, client.status(pb::StatusRequest {}).await.unwrap().into_inner().db_size)
}

/// Deletes the secrets, whose keys start with `s`, and compacts their history.
async fn delete_and_compact(kv: &mut KvClient<Channel>) {
    let all = pb::DeleteRangeRequest { key: "s".into(), range_end: "t".into(), prev_kv: false };
    let revision = kv.delete_range(all).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
}

/// Writes a small secret, which a table stores with its key, and a large one, which goes to a value file. Also writes
/// a much larger value that is never deleted.
async fn put_secrets(kv: &mut KvClient<Channel>, name: &str) {
    put(kv, &format!("s/small/{name}"), SECRET).await;
    put(kv, &format!("s/large/{name}"), &SECRET.repeat(200)).await;
    put(kv, &format!("kept/{name}"), &"k".repeat(200_000)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defragment_removes_compacted_values_from_the_tables_and_the_log() {
    let mut single = SingleReplica::start().await;
    put_secrets(&mut single.kv, "in-tables").await;
    // This defragmentation moves the secrets from the log to the tables.
    defragment(&single.replica).await;
    assert_eq!(
        files_with_secret(single.dir.path()).len(),
        2,
        "small and large values are in separate table files"
    );
    put_secrets(&mut single.kv, "in-the-log").await;
    delete_and_compact(&mut single.kv).await;
    let (before, after) = defragment(&single.replica).await;
    assert!(after < before, "{before} to {after}");
    assert_eq!(files_with_secret(single.dir.path()), [] as [PathBuf; 0]);

    let mut single = single.restart().await;
    assert_eq!(
        single.kv.range(range("a", "z")).await.unwrap().into_inner().count,
        2,
        "only the `kept/` keys remain"
    );
    assert_eq!(get(&mut single.kv, "kept/in-tables").await.kvs[0].value.len(), 200_000);
    single.replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_member_defragments_under_writes_and_while_another_is_down() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let (follower, stopped) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut kv = three.kv(leader).await;
    put_secrets(&mut kv, "1").await;
    three.shut_down(stopped).await;
    let mut writer_kv = kv.clone();
    let writer = tokio::spawn(async move {
        for round in 0..1_000_000 {
            put(&mut writer_kv, "busy", &round.to_string()).await;
        }
    });
    delete_and_compact(&mut kv).await;
    for member in [follower, leader, stopped] {
        if member == stopped {
            three.reopen(&[stopped]).await;
        }
        defragment(three.replica(member)).await;
        assert_eq!(files_with_secret(&three.options[member].data_dir), [] as [PathBuf; 0]);
    }
    assert!(!writer.is_finished(), "a put failed");
    writer.abort();
    assert_eq!(get(&mut three.kv(stopped).await, "kept/1").await.kvs[0].value.len(), 200_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_read_fails_only_if_it_needs_a_removed_value() {
    const KEYS: usize = 60;
    // Disable the value cache, so that the stalled reads must load their values from disk.
    let mut single = SingleReplica::start_with(|options| options.values_cache = ByteSize(0)).await;
    for key in 0..KEYS {
        single.put(&format!("s{key}"), &SECRET.repeat(10_000)).await;
        single.put(&format!("k{key}"), &"k".repeat(150_000)).await;
    }
    defragment(&single.replica).await;

    // Open streams and leave them unread. Each has its own connection, whose flow-control window is smaller than the
    // response.
    let stall = async |key, end| {
        KvClient::new(single.channel().await).range_stream(range(key, end)).await.unwrap().into_inner()
    };
    let (live_range, deleted_range) = (stall("k", "l").await, stall("s", "t").await);
    let mut snapshots = Vec::new();
    for format in ["native", "etcd"] {
        let mut request = Request::new(pb::SnapshotRequest {});
        request.metadata_mut().insert(FORMAT_HEADER, format.parse().unwrap());
        snapshots.push(MaintenanceClient::new(single.channel().await).snapshot(request).await.unwrap());
    }
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.create(pb::WatchCreateRequest { start_revision: 1, ..watch_create("s", "t") });
    assert!(watch_stream.next().await.created);

    delete_and_compact(&mut single.kv).await;
    defragment(&single.replica).await;
    assert_eq!(files_with_secret(single.dir.path()), [] as [PathBuf; 0]);

    // The read of live keys completes. The read of deleted keys and both snapshots fail.
    let parts: Vec<_> = live_range.try_collect().await.unwrap();
    let values = parts.iter().flat_map(|part| &part.range_response).flat_map(|part| &part.kvs);
    assert_eq!(values.map(|kv| kv.value.len()).sum::<usize>(), KEYS * 150_000);
    let mut errors = vec![deleted_range.try_collect::<Vec<_>>().await.map(drop).unwrap_err()];
    for snapshot in snapshots {
        errors.push(snapshot.into_inner().try_collect::<Vec<_>>().await.map(drop).unwrap_err());
    }
    for error in errors {
        assert!(error.code() == Code::Unavailable && error.message().contains("compacted"), "{error:?}");
    }
    // The watch gets either all puts and deletes, or the compact revision.
    let mut events = 0;
    while events < 2 * KEYS {
        let response = watch_stream.next().await;
        // The key-value of a delete event has version 0.
        let mut puts = response.events.iter().flat_map(|event| &event.kv).filter(|kv| kv.version > 0);
        assert!(puts.all(|kv| kv.value.len() == SECRET.len() * 10_000));
        if response.compact_revision > 0 {
            break;
        }
        events += response.events.len();
    }
    single.replica.shutdown().await;
}
