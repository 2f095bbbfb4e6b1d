//! Values on disk: what checkpoints write and free, what a transfer sends, and what happens when a file is damaged.

use std::path::{Path, PathBuf};
use std::time::Duration;

use meta_raft::{CheckpointKind, RaftHandle, RaftOptions, StartError};
use meta_types::{Command, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest};

use crate::catch_up::write_until_purged;
use crate::common::*;
use crate::slow_net::{Shape, SlowNet};

const VALUE: usize = 4000;
const KEYS: usize = 100;

fn on_disk(options: &mut RaftOptions) {
    tiny(options);
    options.checkpoints.kind = CheckpointKind::Disk;
    options.checkpoints.cache_bytes = 0;
}

fn value(key: usize) -> String {
    format!("{key:04}").repeat(VALUE / 4)
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let polled = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(SOON * 2, polled).await.expect(what);
}

/// Starts a cluster whose replicas all have [`KEYS`] values on disk, and no log of them.
async fn filled(replicas: usize, adjust: impl Fn(&mut RaftOptions)) -> Cluster {
    let cluster = Cluster::start(replicas, adjust).await;
    described(cluster.at(0)).await;
    for key in 0..KEYS {
        write(cluster.at(0), &format!("big{key}"), &value(key)).await;
    }
    let last = cluster.at(0).core().read().applied().unwrap().index;
    write_until_purged(&cluster, 0, last).await;
    same_state(&cluster).await;
    cluster
}

/// Returns the replica's value files, oldest first.
fn value_files(cluster: &Cluster, replica: usize) -> Vec<PathBuf> {
    let files =
        std::fs::read_dir(cluster.nodes[replica].path("tables")).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> = files
        .filter(|file| file.to_string_lossy().contains("/values-") && file.extension().is_none())
        .collect();
    files.sort();
    files
}

fn value_bytes(cluster: &Cluster, replica: usize) -> usize {
    value_files(cluster, replica)
        .iter()
        .filter_map(|file| file.metadata().ok())
        .map(|file| file.len() as usize)
        .sum()
}

fn flip_a_value(file: &Path) {
    let mut bytes = std::fs::read(file).unwrap();
    bytes[100] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

fn load_all(handle: &RaftHandle) -> Result<meta_core::Found, meta_core::LoadError> {
    let lookup = handle.core().read().lookup(&RangeRequest::prefix("big")).unwrap();
    assert_eq!(lookup.stored_bytes(), (KEYS * VALUE) as u64);
    lookup.load()
}

fn assert_values(handle: &RaftHandle) {
    let found = load_all(handle).unwrap();
    for content in found.contents() {
        let key = std::str::from_utf8(&content.key[3..]).unwrap().parse().unwrap();
        assert!(content.value == value(key).as_bytes(), "key {key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoints_share_value_files_and_an_idle_store_frees_them() {
    let mut cluster = filled(1, on_disk).await;
    let files = value_files(&cluster, 0);
    let last = cluster.at(0).core().read().applied().unwrap().index;
    write_until_purged(&cluster, 0, last).await;
    assert_eq!(value_files(&cluster, 0), files);
    cluster.nodes[0].stop().await;
    cluster.nodes[0].start().await;
    cluster.serving().await;
    assert_values(cluster.at(0));

    let reader = cluster.at(0).core().read().lookup(&RangeRequest::get("big1")).unwrap();
    let delete = DeleteRangeRequest { range: KeyRange::between("big1", "big9"), prev_kv: false };
    let revision = cluster.at(0).propose(&Command::DeleteRange(delete), SOON).await.unwrap().revision;
    cluster.at(0).propose(&Command::Compact(revision), SOON).await.unwrap().result.unwrap();
    until("a checkpoint", || cluster.at(0).table_usage().live < (KEYS * VALUE) as u64 * 3 / 4).await;
    assert!(reader.load().unwrap().reply().kvs[0].value == value(1), "a read outlasts a compaction");
    until("free space", || value_bytes(&cluster, 0) < KEYS * VALUE / 3).await;
    assert_eq!(read(cluster.at(0), "big99").await, Some(value(99)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_that_keep_a_value_cause_checkpoints_although_the_log_hardly_grows() {
    let mut cluster = Cluster::start(1, |options| {
        on_disk(options);
        options.checkpoints.min_log_bytes = 100_000;
    })
    .await;
    let handle = cluster.at(0);
    described(handle).await;
    write(handle, "k", &"v".repeat(100_000)).await;
    until("a first checkpoint", || handle.core().read().unsaved().is_increment).await;
    let keep = Command::Put(PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() });
    for _ in 0..10 {
        let revision = handle.propose(&keep, SOON).await.unwrap().revision;
        handle.propose(&Command::Compact(revision), SOON).await.unwrap();
    }
    until("a checkpoint", || handle.core().read().unsaved().recent < 300_000).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_checkpoints_are_converted_without_further_writes() {
    let mut cluster = filled(1, |options| {
        tiny(options);
        options.checkpoints.incremental = false;
    })
    .await;
    assert_eq!(value_bytes(&cluster, 0), 0);
    cluster.nodes[0].stop().await;
    cluster.nodes[0].options.checkpoints.incremental = true;
    cluster.nodes[0].start().await;
    let stored = || cluster.at(0).core().read().lookup(&RangeRequest::prefix("big")).unwrap().stored_bytes();
    until("a conversion", || stored() == (KEYS * VALUE) as u64).await;
    assert_values(cluster.at(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_member_receives_only_what_it_lacks() {
    let mut cluster = filled(3, on_disk).await;
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    cluster.nodes[away].stop().await;
    let last = cluster.at(leader).core().read().applied().unwrap().index;
    write_until_purged(&cluster, leader, last + 1).await;
    let written = (cluster.at(leader).core().read().applied().unwrap().index - last) as usize * 1100;
    let net = cluster.nodes[away].behind(SlowNet::new(Shape::default())).await;
    cluster.nodes[away].start().await;
    same_state(&cluster).await;
    assert_values(cluster.at(away));
    // The follower also lacks the versions that only its own log has.
    let most = 2 * written + KEYS * VALUE / 2;
    assert!((1..most).contains(&net.shape().transferred), "{:?} of at most {most}", net.shape());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_or_missing_value_file_is_fetched_from_a_peer() {
    let mut cluster = filled(3, on_disk).await;
    let broken = (cluster.leader().await + 1) % 3;
    flip_a_value(&value_files(&cluster, broken)[0]);
    assert!(load_all(cluster.at(broken)).is_err());
    let reason = wait_for(cluster.at(broken), |status| status.failed.is_some()).await.failed.unwrap();
    assert!(reason.contains("checksum mismatch at offset 10") && reason.contains("restart it"), "{reason}");
    for is_missing in [false, true] {
        cluster.nodes[broken].stop().await;
        if is_missing {
            std::fs::remove_file(value_files(&cluster, broken).pop().unwrap()).unwrap();
        }
        cluster.nodes[broken].start().await;
        same_state(&cluster).await;
        assert_values(cluster.at(broken));
    }

    // The scrub finds damage that no request does.
    cluster.nodes[broken].stop().await;
    value_files(&cluster, broken).iter().for_each(|file| flip_a_value(file));
    cluster.nodes[broken].start().await;
    wait_for(cluster.at(broken), |status| status.failed.is_some()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_member_stops_at_a_damaged_value_and_keeps_its_files() {
    let mut cluster = filled(1, on_disk).await;
    cluster.nodes[0].stop().await;
    let files = value_files(&cluster, 0);
    flip_a_value(&files[0]);
    cluster.nodes[0].start().await;
    cluster.serving().await;
    assert_eq!(read(cluster.at(0), "big99").await, Some(value(99)));
    assert!(load_all(cluster.at(0)).is_err());
    let reason = wait_for(cluster.at(0), |status| status.failed.is_some()).await.failed.unwrap();
    assert!(reason.contains("(key \"big0\"") && reason.contains("restore a backup"), "{reason}");
    cluster.nodes[0].stop().await;
    assert_eq!(value_files(&cluster, 0), files);

    std::fs::remove_file(&files[0]).unwrap();
    let error = cluster.nodes[0].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Recovery(why) if why.contains("restore a backup")), "{error}");
}
