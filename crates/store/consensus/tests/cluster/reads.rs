//! Tests that reads are linearizable on every replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::*;

/// One writer increments a counter. Every read, on any replica, must return at least the value that had been
/// acknowledged when the read began.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_read_sees_every_write_acknowledged_before_it_began() {
    let mut cluster = Cluster::start(3, default_options).await;
    let leader = cluster.leader().await;
    let acknowledged = Arc::new(AtomicU64::new(0));
    let writer = {
        let (handle, acknowledged) = (cluster.at(leader).clone(), acknowledged.clone());
        tokio::spawn(async move {
            for n in 1..=300u64 {
                write(&handle, "counter", &n.to_string()).await;
                acknowledged.store(n, Ordering::SeqCst);
            }
        })
    };
    let mut readers = Vec::new();
    for i in 0..3 {
        for _reader in 0..3 {
            let (handle, acknowledged) = (cluster.at(i).clone(), acknowledged.clone());
            readers.push(tokio::spawn(async move {
                let mut reads = 0;
                while acknowledged.load(Ordering::SeqCst) < 300 {
                    let acknowledged_before = acknowledged.load(Ordering::SeqCst);
                    let seen = read(&handle, "counter").await.map_or(0, |n| n.parse::<u64>().unwrap());
                    assert!(
                        seen >= acknowledged_before,
                        "replica {i} showed {seen} after {acknowledged_before} was acknowledged"
                    );
                    reads += 1;
                }
                reads
            }));
        }
    }
    // On a busy machine the nine readers starve the writer, so it gets a longer timeout.
    tokio::time::timeout(4 * TIMEOUT, writer).await.expect("the writer ends").unwrap();
    for reader in readers {
        let reads: u32 = tokio::time::timeout(TIMEOUT, reader).await.expect("no reader hangs").unwrap();
        assert!(reads > 0);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_restarted_replica_serves_only_once_it_has_a_leader() {
    let mut cluster = Cluster::start(3, default_options).await;
    write(cluster.at(0), "k", "v").await;
    cluster.stop().await;
    cluster.nodes[0].start().await;
    // Without a quorum there is no leader, and the replica's own log may be stale.
    let short = std::time::Duration::from_millis(500);
    assert!(cluster.at(0).read_index(short).await.is_err());
    assert!(!cluster.at(0).status().borrow().serving);
    cluster.nodes[1].start().await;
    wait_for(cluster.at(0), |status| status.serving).await;
    assert_eq!(read(cluster.at(0), "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_follower_serves_reads_after_a_leader_failure() {
    let mut cluster = Cluster::start(3, default_options).await;
    let leader = cluster.leader().await;
    write(cluster.at(leader), "k", "v").await;
    let follower = (leader + 1) % 3;
    cluster.nodes[leader].stop().await;
    assert_eq!(read(cluster.at(follower), "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}
