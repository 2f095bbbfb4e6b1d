//! Replicas whose states differ notice it.

use std::time::Duration;

use meta_core::EntryPosition;
use meta_store::MemDisk;
use meta_types::{AlarmKind, Batch, Command, Origin, Sequenced};

use crate::common::*;

/// Three replicas that have applied what they write by themselves at a start. One that lost the cluster's description
/// would not compare itself, and one that lost a proposer's registration would refuse its alarm.
async fn settled_cluster() -> Cluster {
    let cluster = Cluster::start(3, |_| {}).await;
    for i in 0..3 {
        described(cluster.at(i)).await;
        write(cluster.at(i), "k", "v").await;
    }
    same_state(&cluster).await;
    cluster
}

/// Lets a replica take an entry for applied: what was in it is missing from its state, and nothing else shows it.
async fn lose_an_entry(cluster: &Cluster, i: usize) {
    for attempt in 0..10 {
        // The key of an attempt that missed is in the state.
        let key = format!("lost by {i} in attempt {attempt}");
        {
            let core = cluster.at(i).core();
            let mut core = core.write();
            let applied = core.applied().unwrap();
            core.skip(EntryPosition { index: applied.index + 1, term: applied.term });
        }
        write(cluster.at(0), &key, "v").await;
        // The next entry may have been another: a new leader's, or one that this replica had yet to apply.
        if read(cluster.at(i), &key).await.is_none() {
            return;
        }
    }
    panic!("it loses nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_that_differs_leaves_and_comes_back_healed() {
    let mut cluster = settled_cluster().await;
    lose_an_entry(&cluster, 1).await;
    let left = wait_for(cluster.at(1), |status| status.failed.is_some()).await;
    assert!(left.failed.unwrap().contains("differs from the majority"));
    cluster.nodes[1].stop().await;
    write(cluster.at(2), "meanwhile", "v").await;
    cluster.nodes[1].start().await;
    cluster.serving().await;
    same_state(&cluster).await;
    assert!(cluster.at(0).core().read().alarms().is_empty());
    cluster.stop().await;
    // Its state was proven equal, so its next start does not wait for the others.
    cluster.nodes[1].start().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn without_a_majority_everything_stops() {
    let mut cluster = settled_cluster().await;
    // Each of the two misses another entry.
    lose_an_entry(&cluster, 1).await;
    lose_an_entry(&cluster, 2).await;
    let corrupt = |i| cluster.at(i).core().read().alarms().iter().any(|it| it.kind == AlarmKind::Corrupt);
    testkit::eventually_true(SOON, "an alarm", || (0..3).all(corrupt)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_that_still_differs_after_a_restart_does_not_start() {
    let mut cluster = settled_cluster().await;
    // The other two change their states alike, so replica 1 cannot rebuild theirs from its log.
    {
        let cores = [0, 2].map(|i| cluster.at(i).core());
        for core in &mut cores.each_ref().map(|core| core.write()) {
            let commands = vec![Sequenced { seq: 1, command: Command::RegisterOrigin }];
            let batch = Batch { origin: Origin { member: 1, boot: 1 }, low_water: 0, stamp: None, commands };
            let applied = core.applied().unwrap();
            core.apply(EntryPosition { index: applied.index + 1, ..applied }, batch);
        }
    }
    write(cluster.at(1), "k", "w").await;
    let diverged = wait_for(cluster.at(1), |status| status.failed.is_some()).await.member_id;
    cluster.nodes[1].stop().await;
    for _ in 0..2 {
        let error = cluster.nodes[1].try_start().await.expect_err("it must not serve").to_string();
        assert!(error.contains("replace this member"), "{error}");
    }

    // Beside only one other replica, it waits. It neither raises an alarm nor takes the leadership.
    cluster.nodes[2].stop().await;
    let healthy = cluster.at(0).clone();
    let observe = async {
        write(&healthy, "k", "x").await;
        healthy.transfer_leader(diverged).await;
        let mut status = healthy.status();
        let leads = status.wait_for(|status| status.leader == Some(diverged));
        // Long enough for two comparisons.
        assert!(tokio::time::timeout(Duration::from_secs(5), leads).await.is_err());
        assert!(healthy.core().read().alarms().is_empty());
    };
    tokio::select! {
        started = cluster.nodes[1].try_start() => panic!("{started:?}"),
        () = observe => {}
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_stops_if_a_copy_of_its_directory_has_started() {
    let mut cluster = Cluster::prepare(3, |_| {}).await;
    let disks = [(); 3].map(|()| MemDisk::new());
    cluster.nodes.iter_mut().zip(&disks).for_each(|(node, disk)| on_mem_disk(node, disk.clone()));
    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    let original = (cluster.leader().await + 1) % 3;
    write(cluster.at(original), "k", "v").await;
    // A replica applies an entry before it has synced it, and the copy has only what was synced.
    let synced = cluster.at(original).flush_report().count;
    while cluster.at(original).flush_report().count < synced + 2 {
        write(cluster.at(original), "k", "v").await;
    }

    let options = cluster.nodes[original].options.clone();
    let copy = cluster.newcomer("copy").await;
    copy.options = options;
    on_mem_disk(copy, disks[original].crash(0));
    copy.start().await;
    let stopped = wait_for(cluster.at(original), |status| status.failed.is_some()).await;
    assert!(stopped.failed.unwrap().contains("a copy of its data directory"));
    cluster.stop().await;
}
