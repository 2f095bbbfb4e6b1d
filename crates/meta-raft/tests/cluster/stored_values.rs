//! Values on disk: what checkpoints write and free, and what a transfer sends.

use std::path::PathBuf;

use meta_raft::{CheckpointKind, RaftHandle, RaftOptions};
use meta_types::{Command, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest};

use crate::catch_up::write_until_purged;
use crate::common::*;
use crate::slow_net::{Shape, SlowNet};

const VALUE: usize = 4000;
pub const KEYS: usize = 100;
/// The value of the key `small`, which is stored with its key.
pub const SMALL: &str = "a value that stays in memory";

pub fn on_disk(options: &mut RaftOptions) {
    tiny(options);
    options.checkpoints.kind = CheckpointKind::Disk;
    options.checkpoints.cache_bytes = 0;
}

pub fn value(key: usize) -> String {
    format!("{key:04}").repeat(VALUE / 4)
}

pub async fn until(what: &str, holds: impl Fn() -> bool) {
    testkit::eventually_true(SOON * 2, what, holds).await;
}

/// Starts a cluster whose replicas all have [`KEYS`] values on disk, and no log of them.
pub async fn filled(replicas: usize, adjust: impl Fn(&mut RaftOptions)) -> Cluster {
    let cluster = Cluster::start(replicas, adjust).await;
    described(cluster.at(0)).await;
    write(cluster.at(0), "small", SMALL).await;
    for key in 0..KEYS {
        write(cluster.at(0), &format!("big{key}"), &value(key)).await;
    }
    let last = cluster.at(0).core().read().applied().unwrap().index;
    write_until_purged(&cluster, 0, last).await;
    same_state(&cluster).await;
    cluster
}

/// Returns the replica's value files, oldest first.
pub fn value_files(cluster: &Cluster, replica: usize) -> Vec<PathBuf> {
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

pub fn load_all(handle: &RaftHandle) -> Result<meta_core::Found, meta_core::LoadError> {
    let lookup = handle.core().read().lookup(&RangeRequest::prefix("big")).unwrap();
    assert_eq!(lookup.stored_bytes(), (KEYS * VALUE) as u64);
    lookup.load()
}

pub fn assert_values(handle: &RaftHandle) {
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
