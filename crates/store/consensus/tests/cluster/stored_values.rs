//! Tests large values that are stored in value files instead of in memory: what a checkpoint writes and frees, and what
//! a checkpoint transfer sends.

use std::path::PathBuf;

use consensus::{CheckpointKind, RaftHandle, RaftOptions};
use kv_types::{Command, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest};

use crate::common::*;
use crate::slow_net::{Shape, SlowNet};

const VALUE_BYTES: usize = 4000;
/// The number of large values, stored under the keys `big0`, `big1` and so on.
pub(crate) const KEYS: usize = 100;
const TOTAL_VALUE_BYTES: usize = KEYS * VALUE_BYTES;
/// The value of the key `small`. It is short enough to be stored inline with its key.
pub(crate) const SMALL: &str = "a value that stays in memory";

/// Enables frequent checkpoints and disables the value cache, so that every read of a large value goes to disk.
pub(crate) fn values_on_disk(options: &mut RaftOptions) {
    small_log(options);
    options.checkpoints.kind = CheckpointKind::Disk;
    options.checkpoints.cache_bytes = 0;
}

/// Returns the value of the key `big{key}`: that number as four digits, repeated.
pub(crate) fn big_value(key: usize) -> String {
    format!("{key:04}").repeat(VALUE_BYTES / 4)
}

pub(crate) async fn wait_until(what: &str, holds: impl Fn() -> bool) {
    testkit::eventually_true(TIMEOUT * 2, what, holds).await;
}

/// Starts a cluster and writes [`KEYS`] large values. Returns once every replica has purged them from its log.
pub(crate) async fn cluster_with_values(replicas: usize, adjust: impl Fn(&mut RaftOptions)) -> Cluster {
    let cluster = Cluster::start(replicas, adjust).await;
    wait_for_cluster_info(cluster.at(0)).await;
    write(cluster.at(0), "small", SMALL).await;
    for key in 0..KEYS {
        write(cluster.at(0), &format!("big{key}"), &big_value(key)).await;
    }
    let last = cluster.at(0).core().read().applied().unwrap().index;
    write_until_purged(&cluster, Via(0), PastIndex(last)).await;
    wait_for_same_state(&cluster).await;
    cluster
}

/// Returns the replica's value files, oldest first.
pub(crate) fn value_files(cluster: &Cluster, replica: usize) -> Vec<PathBuf> {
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

/// Loads all large values, after asserting that none of them is held in memory.
pub(crate) fn load_all(handle: &RaftHandle) -> Result<state_machine::Found, state_machine::LoadError> {
    let lookup = handle.core().read().lookup(&RangeRequest::prefix("big")).unwrap();
    assert_eq!(lookup.stored_bytes(), TOTAL_VALUE_BYTES as u64);
    lookup.load()
}

pub(crate) fn assert_values(handle: &RaftHandle) {
    let found = load_all(handle).unwrap();
    for content in found.contents() {
        let key = std::str::from_utf8(&content.key["big".len()..]).unwrap().parse().unwrap();
        assert!(content.value == big_value(key).as_bytes(), "key {key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoints_share_value_files_and_an_idle_store_frees_them() {
    let mut cluster = cluster_with_values(1, values_on_disk).await;
    let files = value_files(&cluster, 0);
    let last = cluster.at(0).core().read().applied().unwrap().index;
    write_until_purged(&cluster, Via(0), PastIndex(last)).await;
    assert_eq!(value_files(&cluster, 0), files, "newer checkpoints reuse the same value files");
    cluster.nodes[0].stop().await;
    cluster.nodes[0].start().await;
    cluster.wait_until_serving().await;
    assert_values(cluster.at(0));

    // Begin a read, then delete most keys and compact. The space is freed without further writes.
    let reader = cluster.at(0).core().read().lookup(&RangeRequest::get("big1")).unwrap();
    // In byte order, this range covers every large value except big0, big9 and big90 to big99.
    let delete = DeleteRangeRequest { range: KeyRange::between("big1", "big9"), prev_kv: false };
    let revision =
        cluster.at(0).propose(client_flow(), &Command::DeleteRange(delete), TIMEOUT).await.unwrap().revision;
    cluster.at(0).propose(client_flow(), &Command::Compact(revision), TIMEOUT).await.unwrap().result.unwrap();
    let newest_checkpoint_bytes = || cluster.at(0).table_usage().live;
    wait_until("a smaller checkpoint", || newest_checkpoint_bytes() < TOTAL_VALUE_BYTES as u64 * 3 / 4).await;
    assert!(
        reader.load().unwrap().reply().kvs[0].value == big_value(1),
        "a read that began before the compaction still loads its value"
    );
    wait_until("the value files shrink", || value_bytes(&cluster, 0) < TOTAL_VALUE_BYTES / 3).await;
    assert_eq!(read(cluster.at(0), "big99").await, Some(big_value(99)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_with_ignore_value_trigger_checkpoints_although_the_log_barely_grows() {
    let mut cluster = Cluster::start(1, |options| {
        values_on_disk(options);
        options.checkpoints.min_log_bytes = 100_000;
    })
    .await;
    let handle = cluster.at(0);
    wait_for_cluster_info(handle).await;
    write(handle, "k", &"v".repeat(100_000)).await;
    // `is_increment` means that the next checkpoint would be incremental, so a first one exists.
    wait_until("a first checkpoint", || handle.core().read().unsaved().is_increment).await;
    // Each of these puts is a tiny log entry, but creates a new version of the 100 KB value.
    let keep = Command::Put(PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() });
    for _ in 0..10 {
        let revision = handle.propose(client_flow(), &keep, TIMEOUT).await.unwrap().revision;
        handle.propose(client_flow(), &Command::Compact(revision), TIMEOUT).await.unwrap();
    }
    // The ten puts created 1 MB of versions. Only a checkpoint reduces the bytes that count as recently written.
    wait_until("a checkpoint", || handle.core().read().unsaved().recent < 300_000).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_member_receives_only_what_it_lacks() {
    let mut cluster = cluster_with_values(3, values_on_disk).await;
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    cluster.nodes[lagging].stop().await;
    let last = cluster.at(leader).core().read().applied().unwrap().index;
    // Purge an entry that the follower lacks, so that it needs a checkpoint transfer.
    write_until_purged(&cluster, Via(leader), PastIndex(last + 1)).await;
    // Each entry that the follower missed has a value of 1,000 bytes, plus overhead.
    let missed_entries = cluster.at(leader).core().read().applied().unwrap().index - last;
    let missed_bytes = missed_entries as usize * 1100;
    // With the default shape, this network only counts the transferred bytes.
    let net = cluster.nodes[lagging].use_net(SlowNet::new(Shape::default())).await;
    cluster.nodes[lagging].start().await;
    wait_for_same_state(&cluster).await;
    assert_values(cluster.at(lagging));
    // The transfer may exceed the missed bytes, because it also has the versions that were in the follower's log but not
    // in its checkpoint. The limit allows for those, but not for resending all large values.
    let limit = 2 * missed_bytes + TOTAL_VALUE_BYTES / 2;
    assert!((1..limit).contains(&net.shape().transferred), "{:?} of at most {limit}", net.shape());
    cluster.stop().await;
}
