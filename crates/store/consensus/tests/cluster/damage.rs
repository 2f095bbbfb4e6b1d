//! Tests recovery from corrupt files. A replica replaces a corrupt checkpoint with its previous one or with a peer's,
//! and gets a lost log tail from the leader.

use std::path::{Path, PathBuf};

use consensus::StartError;

use crate::common::*;

/// Flips a bit in the middle of every file of a checkpoint, except in `DESCRIPTION`, which holds the checksums.
fn damage(checkpoint: &Path) {
    let mut files = vec![checkpoint.to_owned()];
    while let Some(path) = files.pop() {
        if path.is_dir() {
            files.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let mut bytes = std::fs::read(&path).unwrap();
        if path.file_name().is_some_and(|name| name == "DESCRIPTION") || bytes.is_empty() {
            continue;
        }
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&path, bytes).unwrap();
    }
}

/// Returns the paths of a replica's checkpoints, newest first.
fn checkpoints(cluster: &Cluster, i: usize) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(cluster.nodes[i].path("checkpoints")).unwrap();
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    found.sort_by(|a, b| b.cmp(a));
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_falls_back_to_the_previous_checkpoint_if_the_newest_is_damaged() {
    let mut cluster = Cluster::start(1, small_log).await;
    write(cluster.at(0), "first", "v").await;
    write_until_purged(&cluster, Via(0), PastIndex(20)).await;
    write(cluster.at(0), "last", "v").await;
    let revision = cluster.at(0).core().read().revision();
    cluster.nodes[0].stop().await;
    let found = checkpoints(&cluster, 0);
    assert!(found.len() >= 2, "{found:?}");
    damage(&found[0]);
    // There is no peer, so the previous checkpoint and the log must be enough.
    cluster.nodes[0].start().await;
    cluster.wait_until_serving().await;
    assert_eq!(cluster.at(0).core().read().revision(), revision);
    assert_eq!(read(cluster.at(0), "first").await.as_deref(), Some("v"));
    assert_eq!(read(cluster.at(0), "last").await.as_deref(), Some("v"));
    // The replica can still write checkpoints.
    write_until_purged(&cluster, Via(0), PastIndex(60)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_whose_checkpoints_are_all_damaged_fetches_one_from_a_peer() {
    let mut cluster = Cluster::start(3, small_log).await;
    write(cluster.at(0), "first", "v").await;
    write_until_purged(&cluster, Via(0), PastIndex(20)).await;
    let broken = (cluster.leader().await + 1) % 3;
    cluster.nodes[broken].stop().await;
    write(cluster.at((broken + 1) % 3), "last", "v").await;
    // Transfer the leadership, so that the peer's checkpoint has a later term than the stopped replica has seen.
    let leader = cluster.leader().await;
    let other = third_replica(broken, cluster.leader().await);
    let successor = cluster.at(other).status().borrow().member_id;
    let term = cluster.at(other).status().borrow().term;
    cluster.at(leader).transfer_leader(successor).await;
    wait_for(cluster.at(leader), |status| status.term > term && status.leader.is_some()).await;
    let last = cluster.at(other).status().borrow().last_log;
    write_until_purged(&cluster, Via(other), PastIndex(last)).await;
    checkpoints(&cluster, broken).iter().for_each(|checkpoint| damage(checkpoint));
    cluster.nodes[broken].start().await;
    cluster.wait_until_serving().await;
    assert_eq!(read(cluster.at(broken), "first").await.as_deref(), Some("v"));
    assert_eq!(read(cluster.at(broken), "last").await.as_deref(), Some("v"));
    write(cluster.at(broken), "from-it", "v").await;
    wait_for_same_state(&cluster).await;
    // Restart again, now from the fetched checkpoint.
    cluster.nodes[broken].stop().await;
    cluster.nodes[broken].start().await;
    cluster.wait_until_serving().await;
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_sole_member_whose_checkpoints_are_all_damaged_fails_to_start() {
    let mut cluster = Cluster::start(1, small_log).await;
    write_until_purged(&cluster, Via(0), PastIndex(20)).await;
    cluster.nodes[0].stop().await;
    checkpoints(&cluster, 0).iter().for_each(|checkpoint| damage(checkpoint));
    let error = cluster.nodes[0].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Recovery(why) if why.contains("restore a backup")), "{error}");
}

/// Zeroes the tail of the log, as after a power cut on a disk that ignores `fsync`.
fn zero_log_tail(cluster: &Cluster, i: usize, bytes: usize) {
    let path = cluster.nodes[i].path("log").join("wal-0000000000000001.log");
    let mut log = std::fs::read(&path).unwrap();
    // The segment is preallocated, so its entries end at the last byte that is not zero.
    let end = log.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    log[end - bytes..end].fill(0);
    std::fs::write(&path, log).unwrap();
}

/// The follower has acknowledged the lost entries, so the leader sees its log shrink. That must not stop or depose the
/// leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_leader_resends_the_lost_tail_of_a_followers_log() {
    // The whole log fits into its first segment, which `zero_log_tail` rewrites.
    let mut cluster = Cluster::start(3, |options| options.wal.segment_bytes = 64 << 10).await;
    for i in 0..100 {
        write(cluster.at(0), &format!("k{i}"), "v").await;
    }
    wait_for_same_state(&cluster).await;
    let leader = cluster.leader().await;
    let torn = (leader + 1) % 3;
    let before = cluster.at(leader).status().borrow().clone();
    cluster.nodes[torn].stop().await;
    let lost_bytes = 4096;
    zero_log_tail(&cluster, torn, lost_bytes);
    cluster.nodes[torn].start().await;
    cluster.wait_until_serving().await;
    write(cluster.at(torn), "after", "v").await;
    wait_for_same_state(&cluster).await;
    let after = cluster.at(leader).status().borrow().clone();
    assert_eq!(after.failed, None);
    assert_eq!((after.term, after.leader), (before.term, before.leader));
    cluster.stop().await;
}
