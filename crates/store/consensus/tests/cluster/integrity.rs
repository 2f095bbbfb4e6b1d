//! Tests that replicas detect diverged state by comparing hashes, and that a replica detects a running copy of itself.

use std::time::Duration;

use kv_types::{AlarmKind, Batch, Command, Origin, Sequenced};
use raft_storage::MemDisk;
use state_machine::EntryPosition;

use crate::common::*;

/// Starts three replicas and waits until they have applied their startup entries, so that a test cannot skip one of
/// those. A replica without the cluster info would not compare hashes. A replica that skipped a peer's `RegisterOrigin`
/// would reject that peer's commands, including its alarm. The put through each replica waits for that registration.
async fn settled_cluster() -> Cluster {
    let cluster = Cluster::start(3, default_options).await;
    for i in 0..3 {
        wait_for_cluster_info(cluster.at(i)).await;
        write(cluster.at(i), "k", "v").await;
    }
    wait_for_same_state(&cluster).await;
    cluster
}

/// Makes replica `i` skip a put: it marks the entry as applied without applying it. Only the state hash reveals this.
async fn make_replica_skip_a_put(cluster: &Cluster, i: usize) {
    for attempt in 0..10 {
        // Each attempt needs a new key, because the put of a failed attempt was applied.
        let key = format!("lost by {i} in attempt {attempt}");
        {
            let core = cluster.at(i).core();
            let mut core = core.write();
            let applied = core.applied().unwrap();
            core.skip(EntryPosition { index: applied.index + 1, term: applied.term });
        }
        write(cluster.at(0), &key, "v").await;
        // The skipped entry may not have been this put, but a new leader's entry or one that was still pending. Then
        // retry.
        if read(cluster.at(i), &key).await.is_none() {
            return;
        }
    }
    panic!("the replica skipped no put in 10 attempts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_diverged_replica_stops_and_recovers_after_a_restart() {
    let mut cluster = settled_cluster().await;
    make_replica_skip_a_put(&cluster, 1).await;
    let stopped = wait_for(cluster.at(1), |status| status.failed.is_some()).await;
    assert!(stopped.failed.unwrap().contains("differs from the majority"));
    cluster.nodes[1].stop().await;
    write(cluster.at(2), "meanwhile", "v").await;
    cluster.nodes[1].start().await;
    cluster.wait_until_serving().await;
    wait_for_same_state(&cluster).await;
    assert!(cluster.at(0).core().read().alarms().is_empty());
    cluster.stop().await;
    // A replica that has diverged starts only once its hash matches the majority's. That has happened, so it can now start
    // while the others are down.
    cluster.nodes[1].start().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_corrupt_alarm_is_raised_if_no_majority_has_the_same_state() {
    let mut cluster = settled_cluster().await;
    // The two replicas skip different entries, so all three states differ.
    make_replica_skip_a_put(&cluster, 1).await;
    make_replica_skip_a_put(&cluster, 2).await;
    let corrupt =
        |i| cluster.at(i).core().read().alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);
    testkit::eventually_true(TIMEOUT, "every replica has the CORRUPT alarm", || (0..3).all(corrupt)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_that_still_diverges_after_a_restart_fails_to_start() {
    let mut cluster = settled_cluster().await;
    // Apply the same command to replicas 0 and 2, bypassing the log. Replica 1 then cannot reach their state by replay.
    {
        let cores = [0, 2].map(|i| cluster.at(i).core());
        for core in &mut cores.each_ref().map(|core| core.write()) {
            let commands = vec![Sequenced { seq: 1, command: Command::RegisterOrigin }];
            let batch = Batch { origin: Origin { member: 1, boot: 1 }, low_water: 0, stamp: None, commands };
            let applied = core.applied().unwrap();
            core.apply(EntryPosition { index: applied.index + 1, ..applied }, batch);
        }
    }
    // Replicas 0 and 2 have used up the next log index, so only replica 1 applies the entry at that index.
    write(cluster.at(1), "k", "w").await;
    let diverged_id = wait_for(cluster.at(1), |status| status.failed.is_some()).await.member_id;
    cluster.nodes[1].stop().await;
    // The failure is permanent: a second start fails too.
    for _ in 0..2 {
        let error =
            cluster.nodes[1].try_start().await.expect_err("a diverged replica must not start").to_string();
        assert!(error.contains("replace this member"), "{error}");
    }

    // With only one peer there is no majority to compare with, so replica 1 waits. It neither raises an alarm nor
    // accepts the leadership.
    cluster.nodes[2].stop().await;
    let healthy = cluster.at(0).clone();
    let observe = async {
        write(&healthy, "k", "x").await;
        healthy.transfer_leader(diverged_id).await;
        let mut status = healthy.status();
        let leads = status.wait_for(|status| status.leader == Some(diverged_id));
        // Five seconds are enough for two hash comparisons.
        assert!(tokio::time::timeout(Duration::from_secs(5), leads).await.is_err());
        assert!(healthy.core().read().alarms().is_empty());
    };
    tokio::select! {
        started = cluster.nodes[1].try_start() => panic!("the start must keep waiting: {started:?}"),
        () = observe => {}
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_stops_if_a_copy_of_its_directory_has_started() {
    let mut cluster = Cluster::prepare(3, default_options).await;
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    cluster.nodes.iter_mut().zip(&disks).for_each(|(node, disk)| on_mem_disk(node, disk.clone()));
    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    let original = (cluster.leader().await + 1) % 3;
    write(cluster.at(original), "k", "v").await;
    // The copy gets only synced data, and a replica applies an entry before it syncs it. So wait for two more syncs: the
    // first may have begun before the write.
    let syncs_before = cluster.at(original).flush_report().count;
    while cluster.at(original).flush_report().count < syncs_before + 2 {
        write(cluster.at(original), "k", "v").await;
    }

    // The copy has the original's name and advertised address, but listens on a port of its own.
    let options = cluster.nodes[original].options.clone();
    let copy = cluster.add_node("copy").await;
    copy.options = options;
    // `crash` returns a copy of the disk as a power cut would leave it. The original keeps running.
    let seed = 0;
    on_mem_disk(copy, disks[original].crash(seed));
    copy.start().await;
    let stopped = wait_for(cluster.at(original), |status| status.failed.is_some()).await;
    assert!(stopped.failed.unwrap().contains("a copy of its data directory"));
    cluster.stop().await;
}
