//! Tests that a follower catches up over a slow or breaking link. In a *push* the leader sends its checkpoint. In a
//! *fetch* a starting replica requests one from a peer.

use std::sync::Arc;
use std::time::Duration;

use consensus::{AppliedBatch, ApplyHook, CheckpointKind, RaftOptions};
use kv_types::{Command, Op, Revision, Txn};
use parking_lot::Mutex;

use crate::common::*;
use crate::slow_net::{Shape, SlowNet};

const KB: usize = 1000;

/// Sets timeouts that are much shorter than the transfers in these tests.
fn short_timeouts(options: &mut RaftOptions) {
    options.checkpoints.min_log_bytes = 8 * 1024;
    options.checkpoints.kind = CheckpointKind::Disk;
    options.wal.segment_bytes = 64 * 1024;
    options.wal.prewrite_bytes = 0;
    // Avoid elections, which would restart the transfer under test.
    options.timing.election_max = Duration::from_millis(800);
    options.timing.failure_timeout = Some(Duration::ZERO); // Zero disables this timeout.
    options.timing.install = Duration::from_millis(500);
    options.timing.append_floor = Duration::from_millis(400);
}

/// Starts a cluster and stops one follower. Returns the cluster and the indexes of the leader and of that follower.
async fn with_stopped_follower(adjust: impl Fn(&mut RaftOptions)) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::start(3, adjust).await;
    let leader = cluster.leader().await;
    wait_for_cluster_info(cluster.at(leader)).await;
    let follower = (leader + 1) % 3;
    cluster.nodes[follower].stop().await;
    (cluster, leader, follower)
}

/// Writes `keys` new keys of 1 KB each in one log entry, and returns the entry's index.
async fn write_entry_of_kb(cluster: &Cluster, through: usize, keys: usize) -> u64 {
    let success = (0..keys).map(|key| Op::put(format!("{keys}/{key}"), "x".repeat(KB))).collect();
    let handle = cluster.at(through);
    handle
        .propose(client_flow(), &Command::Txn(Txn { success, ..Txn::default() }), TIMEOUT)
        .await
        .unwrap()
        .result
        .unwrap();
    handle.core().read().applied().unwrap().index
}

/// Writes one entry for each of `sizes` (in KB) and waits for the checkpoint that it triggers. Each size must exceed
/// the size of the state so far. Returns the entries' indexes.
async fn write_checkpoints_of_kb(cluster: &Cluster, through: usize, sizes: &[usize]) -> Vec<u64> {
    let mut indexes = Vec::new();
    for keys in sizes {
        let index = write_entry_of_kb(cluster, through, *keys).await;
        for handle in cluster.nodes.iter().filter_map(|node| node.handle.as_ref()) {
            wait_for(handle, |status| status.checkpoint >= Some(index)).await;
        }
        indexes.push(index);
    }
    indexes
}

/// Like [`with_stopped_follower`], but the log is purged, so the follower needs a checkpoint of about 330 KB.
async fn with_follower_behind_the_log() -> (Cluster, usize, usize) {
    let (cluster, leader, follower) = with_stopped_follower(short_timeouts).await;
    let indexes = write_checkpoints_of_kb(&cluster, leader, &[20, 60, 240]).await;
    // The log is purged up to the second newest checkpoint.
    for handle in cluster.nodes.iter().filter_map(|node| node.handle.as_ref()) {
        wait_for(handle, |status| status.purged >= Some(indexes[1])).await;
    }
    (cluster, leader, follower)
}

/// Makes the follower fetch a checkpoint at its next start.
async fn lose_checkpoints(cluster: &mut Cluster, follower: usize) {
    wait_for(cluster.at(follower), |status| status.purged.is_some()).await;
    // A later write makes the purge durable.
    write(cluster.at(follower), "k", "v").await;
    cluster.nodes[follower].stop().await;
    cluster.nodes[follower].remove_dir("checkpoints");
    cluster.nodes[follower].remove_dir("tables");
}

/// Records the revision of each installed checkpoint.
#[derive(Default)]
struct Installs(Mutex<Vec<Revision>>);

impl ApplyHook for Installs {
    fn applied(&self, _: Vec<AppliedBatch>) {}

    fn jumped(&self, to: Revision, _: Revision) {
        self.0.lock().push(to);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_resumes_although_a_newer_checkpoint_exists() {
    let (mut cluster, leader, follower) = with_follower_behind_the_log().await;
    let revision = cluster.at(leader).core().read().revision();
    let shape = Shape { cut_after: Some(200 * KB), stays_cut: true, ..Shape::default() };
    let net = cluster.nodes[follower].use_net(SlowNet::new(shape)).await;
    let installs = Arc::new(Installs::default());
    cluster.nodes[follower].start_with(installs.clone()).await;
    tokio::time::timeout(TIMEOUT, net.wait_for_cut()).await.unwrap();

    // Trigger exactly one newer checkpoint while the link is down. A second one would purge entries that the follower
    // needs, because the leader retains only 128 KiB of log for a receiver.
    // One large entry can trigger two checkpoints: before and after it is applied. So write a small one.
    let newer = write_entry_of_kb(&cluster, leader, 30).await;
    wait_for(cluster.at(leader), |status| status.checkpoint >= Some(newer)).await;
    net.reshape(|shape| shape.stays_cut = false);
    wait_for_same_state(&cluster).await;
    // The follower installed only the first checkpoint, and the transfer did not start over. That would have
    // sent the first 200 KB twice, 530 KB in all.
    assert_eq!(*installs.0.lock(), [revision]);
    assert!(net.shape().transferred < 450 * KB, "{:?}", net.shape());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_push_completes_and_a_fetch_resumes() {
    let (mut cluster, _, follower) = with_follower_behind_the_log().await;
    // At this rate the push takes about 1.3 s, which exceeds the install timeout of 500 ms.
    cluster.nodes[follower].use_net(SlowNet::new(Shape { rate: Some(250 * KB), ..Shape::default() })).await;
    cluster.nodes[follower].start().await;
    wait_for_same_state(&cluster).await;

    lose_checkpoints(&mut cluster, follower).await;
    let shape = Shape { cut_after: Some(100 * KB), ..Shape::default() };
    let net = cluster.nodes[follower].use_net(SlowNet::new(shape)).await;
    cluster.nodes[follower].start().await;
    wait_for_same_state(&cluster).await;
    // The checkpoint has about 330 KB, and the link broke after every 100 KB.
    assert!(net.shape().cuts >= 3, "{:?}", net.shape());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_take_longer_than_the_append_timeout_commit() {
    let no_checkpoints = |options: &mut RaftOptions| {
        short_timeouts(options);
        options.checkpoints.min_log_bytes = 1 << 30;
    };
    let (mut cluster, leader, follower) = with_stopped_follower(no_checkpoints).await;
    // The entry needs 1 s on the follower's link, which exceeds `append_floor`.
    write_entry_of_kb(&cluster, leader, 200).await;
    let net = SlowNet::new(Shape { rate: Some(200 * KB), ..Shape::default() });
    let net = cluster.nodes[follower].use_net(net).await;
    cluster.nodes[follower].start().await;
    wait_for_same_state(&cluster).await;

    // From here on the quorum needs the slow follower's acknowledgements.
    let fast_follower = third_replica(leader, follower);
    cluster.nodes[fast_follower].stop().await;
    // This entry needs 8 s. An append times out after 6 s, but only if it makes no progress.
    net.reshape(|shape| shape.rate = Some(25 * KB));
    // The size is part of the key names, so 201 writes new keys.
    write_entry_of_kb(&cluster, leader, 201).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_slower_than_the_writes_does_not_block_the_purge() {
    let (mut cluster, leader, follower) = with_stopped_follower(short_timeouts).await;
    let net = cluster.nodes[follower].use_net(SlowNet::new(Shape::default())).await;
    cluster.nodes[follower].start().await;
    write(cluster.at(follower), "k", "v").await;
    // Nearly stall the follower while the leader writes four checkpoints.
    net.reshape(|shape| shape.rate = Some(2 * KB));
    let mut indexes = Vec::new();
    for size_kb in [60, 80, 200, 500] {
        let index = write_entry_of_kb(&cluster, leader, size_kb).await;
        wait_for(cluster.at(leader), |status| status.checkpoint >= Some(index)).await;
        indexes.push(index);
    }
    // Let the follower acknowledge an entry, so that the leader can end its log stream and purge. The rate is still too
    // low for the follower to reach the purged index first.
    net.reshape(|shape| shape.rate = Some(60 * KB));
    let second_newest_checkpoint = indexes[2];
    wait_for(cluster.at(leader), |status| status.purged >= Some(second_newest_checkpoint)).await;
    assert!(
        cluster.at(follower).status().borrow().last_log < second_newest_checkpoint,
        "the purge waited for the follower"
    );
    net.reshape(|shape| shape.rate = None);
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn round_trips_are_measured_while_a_large_entry_is_in_transit() {
    let (mut cluster, leader, follower) =
        with_stopped_follower(|options| options.timing.election_max = Duration::from_secs(2)).await;
    // The entry needs more than `TIMEOUT` at this rate.
    cluster.nodes[follower].use_net(SlowNet::new(Shape { rate: Some(20 * KB), ..Shape::default() })).await;
    write(cluster.at(leader), "large", &"x".repeat(1000 * KB)).await;
    cluster.nodes[follower].start().await;
    let follower_status = cluster.at(follower).status();
    let id = wait_for(cluster.at(follower), |status| status.leader.is_some()).await.member_id;
    // The number of round trips to the slow follower that each of the other two members has measured.
    let probes = || {
        let reports = [leader, third_replica(leader, follower)].map(|other| cluster.at(other).peer_reports());
        reports.map(|peers| peers.iter().find(|peer| peer.id == id).unwrap().round_trips.count)
    };
    let before = probes();
    let measured = || probes().iter().zip(&before).all(|(now, before)| now != before);
    testkit::eventually_true(TIMEOUT, "both other members complete a probe", measured).await;
    assert!(!follower_status.borrow().serving, "the entry is still in transit");
    cluster.stop().await;
}
