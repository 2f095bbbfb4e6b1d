//! What the log takes on disk is bounded, however much is written and whoever is away.
//!
//! The entries since the older of two checkpoints are kept: two triggers' worth. Their files are whole segments, so that
//! there is one more that begins before them and one that is not full yet; and one is kept in reserve for a full disk.

use std::path::Path;
use std::time::Duration;

use meta_raft::{CheckpointKind, CheckpointOptions, RaftOptions};
use meta_store::WalOptions;
use meta_types::Command;

use crate::common::*;

const TRIGGER: u64 = 64 * 1024;
const SEGMENT: u64 = 16 * 1024;
const BOUND: u64 = 2 * TRIGGER + 3 * SEGMENT;
/// Bytes of one value.
const VALUE: usize = 2 * 1024;
/// Time for the purge that follows a checkpoint.
const PURGE: Duration = Duration::from_millis(50);

fn small(options: &mut RaftOptions) {
    options.checkpoints =
        CheckpointOptions { min_log_bytes: TRIGGER, kind: CheckpointKind::Disk, ..Default::default() };
    options.wal = WalOptions { segment_bytes: SEGMENT, prewrite_bytes: 0, ..WalOptions::default() };
}

/// Bytes of the files in a directory. One that is removed meanwhile takes none.
fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap().filter_map(Result::ok);
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Puts a value. The state stays small, for a checkpoint is due by its size, too.
async fn write_one(cluster: &Cluster, through: usize, n: usize) {
    let written = write(cluster.at(through), &format!("k{}", n % 4), &"x".repeat(VALUE)).await;
    if n.is_multiple_of(8) {
        let compacted = cluster.at(through).propose(&Command::Compact(written.revision), SOON).await;
        assert!(compacted.is_ok_and(|outcome| outcome.result.is_ok()));
    }
}

/// Writes many times the bound; after each trigger's worth every log has to come back under it.
async fn write_much(cluster: &Cluster, through: usize) {
    let logs = || {
        let running = cluster.nodes.iter().filter(|node| node.handle.is_some());
        running.map(|node| bytes_in(&node.path("log"))).collect::<Vec<_>>()
    };
    let checkpoints = || {
        let running = cluster.nodes.iter().filter_map(|node| node.handle.as_ref());
        running.map(|handle| handle.status().borrow().checkpoint).collect::<Vec<_>>()
    };
    for round in 0..testkit::campaign_size(5, 20) {
        let purged = async {
            // A checkpoint that comes late leaves more log, and then the next one has to come. Writes pause until each
            // replica has made one: otherwise the bound would depend on how fast this machine writes.
            loop {
                let before = checkpoints();
                for n in 0..TRIGGER as usize / VALUE {
                    write_one(cluster, through, n).await;
                }
                loop {
                    let all_advanced = checkpoints().iter().zip(&before).all(|(now, before)| now > before);
                    tokio::time::sleep(PURGE).await;
                    if logs().iter().all(|bytes| *bytes <= BOUND) {
                        return;
                    }
                    if all_advanced {
                        break;
                    }
                }
            }
        };
        let in_time = tokio::time::timeout(SOON, purged).await.is_ok();
        assert!(in_time, "round {round}: {:?} bytes where {BOUND} are allowed", logs());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn campaign_the_log_takes_two_triggers_and_three_segments_whoever_is_away() {
    let mut cluster = Cluster::start(3, small).await;
    write_much(&cluster, 0).await;
    let away = (cluster.leader().await + 1) % 3;
    cluster.nodes[away].stop().await;
    write_much(&cluster, (away + 1) % 3).await;
    // It gets a checkpoint, and its log is bounded as well.
    cluster.nodes[away].start().await;
    cluster.serving().await;
    write_much(&cluster, away).await;
    same_state(&cluster).await;
    cluster.stop().await;
}
