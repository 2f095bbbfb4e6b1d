//! Tests that the log's disk usage is bounded, regardless of the write volume and of stopped members.
//!
//! A replica writes a checkpoint every `CHECKPOINT_INTERVAL` bytes of log, and keeps the entries since the older of its two
//! checkpoints. That makes two intervals. The log consists of whole segments, which adds three segments: one that
//! starts before those entries, one that is not full yet, and one that is reserved for a full disk.

use std::path::Path;
use std::time::Duration;

use consensus::{CheckpointKind, CheckpointOptions, RaftOptions};
use kv_types::Command;
use raft_storage::WalOptions;

use crate::common::*;

const CHECKPOINT_INTERVAL: u64 = 64 * 1024;
const SEGMENT: u64 = 16 * 1024;
const BOUND: u64 = 2 * CHECKPOINT_INTERVAL + 3 * SEGMENT;
const VALUE_BYTES: usize = 2 * 1024;
/// How long to wait for the purge that follows a checkpoint.
const PURGE_DELAY: Duration = Duration::from_millis(50);

fn small_checkpoint_interval(options: &mut RaftOptions) {
    options.checkpoints = CheckpointOptions {
        min_log_bytes: CHECKPOINT_INTERVAL,
        kind: CheckpointKind::Disk,
        ..Default::default()
    };
    options.wal = WalOptions { segment_bytes: SEGMENT, prewrite_bytes: 0, ..WalOptions::default() };
}

/// Returns the total size of the files in `dir`. A file that is deleted concurrently counts as empty.
fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap().filter_map(Result::ok);
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Puts a value, and compacts after every eighth put. The state must stay small, because a larger state lengthens the
/// checkpoint interval.
async fn write_one(cluster: &Cluster, through: usize, n: usize) {
    let written = write(cluster.at(through), &format!("k{}", n % 4), &"x".repeat(VALUE_BYTES)).await;
    if n.is_multiple_of(8) {
        let compacted =
            cluster.at(through).propose(client_flow(), &Command::Compact(written.revision), TIMEOUT).await;
        assert!(compacted.is_ok_and(|outcome| outcome.result.is_ok()));
    }
}

/// Writes several times `BOUND` bytes. After each checkpoint interval, asserts that every log shrinks to at most
/// `BOUND`.
async fn write_and_check_bound(cluster: &Cluster, Via(through): Via) {
    let log_sizes = || {
        let running = cluster.nodes.iter().filter(|node| node.handle.is_some());
        running.map(|node| bytes_in(&node.path("log"))).collect::<Vec<_>>()
    };
    let checkpoints = || {
        let running = cluster.nodes.iter().filter_map(|node| node.handle.as_ref());
        running.map(|handle| handle.status().borrow().checkpoint).collect::<Vec<_>>()
    };
    let (quick_rounds, full_rounds) = (5, 20);
    for round in 0..testkit::campaign_size(quick_rounds, full_rounds) {
        let purged = async {
            // A late checkpoint leaves a longer log, which only the next checkpoint purges. So write one interval after
            // another, until the logs are within the bound.
            loop {
                let before = checkpoints();
                for n in 0..CHECKPOINT_INTERVAL as usize / VALUE_BYTES {
                    write_one(cluster, through, n).await;
                }
                // Pause the writes until each replica has a new checkpoint, so that write speed does not affect the bound.
                loop {
                    let all_have_new_checkpoint =
                        checkpoints().iter().zip(&before).all(|(now, before)| now > before);
                    tokio::time::sleep(PURGE_DELAY).await;
                    if log_sizes().iter().all(|bytes| *bytes <= BOUND) {
                        return;
                    }
                    if all_have_new_checkpoint {
                        break;
                    }
                }
            }
        };
        let in_time = tokio::time::timeout(TIMEOUT, purged).await.is_ok();
        assert!(in_time, "round {round}: the logs have {:?} bytes, the limit is {BOUND}", log_sizes());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn campaign_the_log_size_is_bounded_even_while_a_member_is_down() {
    let mut cluster = Cluster::start(3, small_checkpoint_interval).await;
    write_and_check_bound(&cluster, Via(0)).await;
    let lagging = (cluster.leader().await + 1) % 3;
    cluster.nodes[lagging].stop().await;
    write_and_check_bound(&cluster, Via((lagging + 1) % 3)).await;
    // The restarted replica catches up from a checkpoint, and its log is bounded as well.
    cluster.nodes[lagging].start().await;
    cluster.wait_until_serving().await;
    write_and_check_bound(&cluster, Via(lagging)).await;
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}
