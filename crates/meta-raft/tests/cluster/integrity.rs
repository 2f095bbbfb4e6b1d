//! Replicas whose states differ notice it.

use meta_core::EntryPosition;
use meta_types::AlarmKind;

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
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn without_a_majority_everything_stops() {
    let mut cluster = settled_cluster().await;
    // Each of the two misses another entry.
    lose_an_entry(&cluster, 1).await;
    lose_an_entry(&cluster, 2).await;
    let alarmed = async {
        let corrupt = |i| cluster.at(i).core().read().alarms().iter().any(|it| it.kind == AlarmKind::Corrupt);
        while !(0..3).all(corrupt) {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(SOON, alarmed).await.expect("an alarm");
    cluster.stop().await;
}
