//! Tests power cuts and `fsync` failures, which an in-memory disk simulates.

use std::time::Duration;

use consensus::{ProposeError, Timing};
use kv_types::{Command, DeleteRangeRequest, KeyRange};
use raft_storage::{MemDisk, MemDiskFaults};
use tokio::sync::watch;

use crate::common::*;

/// A single voter can use a very short election timeout.
fn single_voter_timing() -> Timing {
    Timing {
        heartbeat: Duration::from_millis(10),
        election_min: Duration::from_millis(20),
        election_max: Duration::from_millis(40),
        ..Timing::default()
    }
}

/// Keeps eight writes of different sizes in flight, and appends each acknowledged key to `acknowledged`.
fn spawn_writers(
    handle: consensus::RaftHandle,
    round: u64,
    acknowledged: watch::Sender<Vec<String>>,
) -> tokio::task::JoinSet<()> {
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..8 {
        let (handle, acknowledged) = (handle.clone(), acknowledged.clone());
        writers.spawn(async move {
            for n in 0.. {
                let key = format!("c{round}w{writer}n{n}");
                let varying_length = (n * 37 * (writer + 1)) % 5000;
                let value = "x".repeat(varying_length);
                match handle.propose(client_flow(), &put(&key, value), TIMEOUT).await {
                    Ok(outcome) => outcome.result.map(drop).expect("the put succeeds"),
                    Err(_) => return,
                }
                acknowledged.send_modify(|keys| keys.push(key));
            }
        });
    }
    writers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn power_cuts_lose_no_acknowledged_write() {
    let mut cluster = Cluster::prepare(1, |options| {
        options.timing = single_voter_timing();
        options.checkpoints.min_log_bytes = 100_000;
    })
    .await;
    let mut disk = MemDisk::new();
    on_mem_disk(&mut cluster.nodes[0], disk.clone());
    let acknowledged = watch::Sender::new(Vec::<String>::new());
    for round in 0..15u64 {
        cluster.nodes[0].start().await;
        cluster.wait_until_serving().await;
        for key in acknowledged.borrow().iter() {
            assert_eq!(version(cluster.at(0), key), 1, "{key} after cut {round}");
        }
        let mut writing = spawn_writers(cluster.at(0).clone(), round, acknowledged.clone());
        // Cut the power after a different number of writes in each round.
        let enough = acknowledged.borrow().len() + 50 + 7 * round as usize;
        let mut progress = acknowledged.subscribe();
        let reached = progress.wait_for(|keys| keys.len() >= enough);
        tokio::time::timeout(TIMEOUT, reached)
            .await
            .expect("the writers make progress")
            .expect("the test holds the sender");
        // Record the acknowledged keys and then cut the power. Each of these keys must survive.
        let before_cut = acknowledged.borrow().clone();
        let surviving_disk = disk.power_off(round); // `round` seeds which unsynced data survives.
        cluster.nodes[0].stop().await;
        writing.shutdown().await;
        acknowledged.send_replace(before_cut); // Forgets keys that were acknowledged after the recording.
        disk = surviving_disk;
        on_mem_disk(&mut cluster.nodes[0], disk.clone());
    }
    cluster.stop().await;
}

/// Each round ends with deletes. A compaction removes the deleted keys, so the newest revision cannot be derived from the
/// keys. Only the stored revision counter preserves it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_power_cut_during_a_compaction_never_decreases_the_revision() {
    let mut cluster = Cluster::prepare(1, |options| {
        options.timing = single_voter_timing();
        options.checkpoints.min_log_bytes = 1_000;
    })
    .await;
    let mut disk = MemDisk::new();
    on_mem_disk(&mut cluster.nodes[0], disk.clone());
    let mut acknowledged_revision = 1;
    for round in 0..40u64 {
        cluster.nodes[0].start().await;
        cluster.wait_until_serving().await;
        let handle = cluster.at(0).clone();
        let revision = handle.core().read().revision();
        assert!(
            revision >= acknowledged_revision,
            "cut {round}: the revision fell from {acknowledged_revision} to {revision}"
        );
        for i in 0..10 {
            write(&handle, &format!("k{i}"), "v").await;
        }
        for i in 0..10 {
            let delete = Command::DeleteRange(DeleteRangeRequest {
                range: KeyRange::one(format!("k{i}")),
                prev_kv: false,
            });
            acknowledged_revision = handle.propose(client_flow(), &delete, TIMEOUT).await.unwrap().revision;
        }
        // The power fails `round` disk operations from now, so that each round interrupts a different step.
        let power_off_at = Some(disk.operations() + round);
        disk.set_faults(MemDiskFaults { power_off_at, ..MemDiskFaults::default() });
        // Compact until the power fails. Every compaction after the first is rejected but still appends an entry, so
        // the log grows until it triggers a checkpoint.
        while handle.propose(client_flow(), &Command::Compact(acknowledged_revision), TIMEOUT).await.is_ok() {
        }
        cluster.nodes[0].stop().await;
        disk = disk.crash(round); // What survives the power cut, with `round` as the random seed.
        on_mem_disk(&mut cluster.nodes[0], disk.clone());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_member_whose_disk_fails_stops_and_the_others_keep_serving() {
    let mut cluster = Cluster::prepare(3, default_options).await;
    let disk = MemDisk::new();
    on_mem_disk(&mut cluster.nodes[0], disk.clone());
    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    cluster.wait_until_serving().await;
    write(cluster.at(0), "before", "v").await;
    // The next `fsync` and all later ones fail.
    disk.set_faults(MemDiskFaults {
        fail_sync_at: Some(disk.syncs()),
        fail_syncs_after: true,
        ..MemDiskFaults::default()
    });
    // If a write through the failing replica fails, the error is `Stopped` or `Unknown`. The replica's status reports
    // the failure.
    let outcome = try_write(cluster.at(0), "on-a-dead-disk", Duration::from_secs(5)).await;
    if let Err(error) = &outcome {
        assert!(matches!(error, ProposeError::Unknown | ProposeError::Stopped), "{error:?}");
    }
    let status = wait_for(cluster.at(0), |status| status.failed.is_some()).await;
    assert!(!status.serving);
    assert!(cluster.at(0).read_index(Duration::from_secs(1)).await.is_err());
    write(cluster.at(1), "after", "v").await;
    assert_eq!(read(cluster.at(2), "after").await.as_deref(), Some("v"));
    assert_eq!(read(cluster.at(2), "before").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn repeated_power_cuts_of_one_member_lose_no_write() {
    let mut cluster = Cluster::prepare(3, |options| options.checkpoints.min_log_bytes = 50_000).await;
    let mut disk = MemDisk::new();
    on_mem_disk(&mut cluster.nodes[0], disk.clone());
    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    cluster.wait_until_serving().await;
    let value = "y".repeat(500);
    for round in 0..5u64 {
        for n in 0..30 {
            write(cluster.at(n % 3), &format!("c{round}n{n}"), &value).await;
        }
        let surviving_disk = disk.power_off(round); // `round` seeds which unsynced data survives.
        cluster.nodes[0].stop().await;
        disk = surviving_disk;
        on_mem_disk(&mut cluster.nodes[0], disk.clone());
        write(cluster.at(1), &format!("while-{round}"), "v").await;
        cluster.nodes[0].start().await;
        cluster.wait_until_serving().await;
        wait_for_same_state(&cluster).await;
    }
    for round in 0..5u64 {
        for n in 0..30 {
            assert_eq!(version(cluster.at(0), &format!("c{round}n{n}")), 1);
        }
    }
    cluster.stop().await;
}
