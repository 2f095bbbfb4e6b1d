//! Tests that a replica whose log has lost acknowledged entries does not vote until it has them again. Also tests losses
//! that cannot be repaired: the replica must then stop or fail to start.

use std::path::{Path, PathBuf};
use std::time::Duration;

use consensus::RaftOptions;

use crate::common::*;

/// The value of the first entry that a test destroys. It locates that entry in the log file.
const MARK: &[u8] = b"first of the lost";

fn small_segments(options: &mut RaftOptions) {
    options.wal.segment_bytes = 64 << 10;
}

fn first_segment(node: &Node) -> PathBuf {
    node.path("log").join("wal-0000000000000001.log")
}

/// Rewrites a file with `change`, which receives the file's bytes and the offset of `MARK`.
fn edit_at_mark(path: &Path, change: fn(&mut Vec<u8>, usize)) {
    let mut bytes = std::fs::read(path).unwrap();
    let at = bytes.windows(MARK.len()).position(|bytes| bytes == MARK).unwrap();
    change(&mut bytes, at);
    std::fs::write(path, bytes).unwrap();
}

async fn write_marked(cluster: &Cluster) {
    write(cluster.at(0), "marked", str::from_utf8(MARK).unwrap()).await;
    write(cluster.at(0), "last", "v").await;
}

/// Returns a stopped cluster of three in which only replicas 0 and 1 have the last writes.
async fn cluster_with_writes_on_two_replicas() -> Cluster {
    let mut cluster = Cluster::start(3, small_segments).await;
    wait_for_cluster_info(cluster.at(0)).await;
    wait_for_same_state(&cluster).await;
    cluster.nodes[2].stop().await;
    write_marked(&cluster).await;
    cluster.stop().await;
    cluster
}

/// Applies `damage` to the log of replica 1, so that only replica 0 has the last writes. Asserts that they survive.
async fn assert_writes_survive(damage: fn(&Path)) {
    let mut cluster = cluster_with_writes_on_two_replicas().await;
    damage(&first_segment(&cluster.nodes[1]));
    // Start replica 1 twice. The second start finds a log that looks intact, and must still remember the loss.
    cluster.nodes[1].start().await;
    cluster.nodes[1].stop().await;
    cluster.nodes[1].start().await;
    cluster.nodes[2].start().await;
    // Replicas 1 and 2 both lack the last writes, so they must not elect a leader.
    assert!(try_write(cluster.at(2), "without a quorum", Duration::from_secs(3)).await.is_err());
    assert_eq!(cluster.at(1).damage_report().unrepaired, 1); // The whole log counts as one damaged record.
    // Replica 0 returns and resends the entries. Afterwards replica 1 votes again.
    cluster.nodes[0].start().await;
    cluster.wait_until_serving().await;
    let report = cluster.at(1).damage_report();
    assert_eq!(report.found, 1);
    assert_eq!(report.repaired, 1);
    assert_eq!(report.unrepaired, 0);
    cluster.nodes[0].stop().await;
    write(cluster.at(1), "it votes again", "v").await;
    assert_eq!(read(cluster.at(2), "last").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_leader_is_elected_without_the_lost_entries() {
    tokio::join!(
        assert_writes_survive(|path| edit_at_mark(path, |bytes, at| bytes.truncate(at))),
        assert_writes_survive(|path| edit_at_mark(path, |bytes, at| bytes[at..].fill(0))),
        assert_writes_survive(|path| edit_at_mark(path, |bytes, at| bytes[at] ^= 1)),
        assert_writes_survive(|path| std::fs::remove_file(path).unwrap()),
    );
}

/// The watermark file records how far the log was synced. Without it, a replica cannot rule out that it lost entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cluster_recovers_if_every_members_watermark_is_damaged() {
    let mut cluster = cluster_with_writes_on_two_replicas().await;
    for node in &mut cluster.nodes {
        std::fs::write(node.path("watermark"), "damaged").unwrap();
        node.start().await;
    }
    cluster.wait_until_serving().await;
    assert_eq!(read(cluster.at(2), "last").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_stops_if_the_cluster_has_lost_committed_entries() {
    let mut cluster = Cluster::start(3, small_segments).await;
    wait_for_cluster_info(cluster.at(0)).await;
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
    // Save replica 1's log and watermark. Restoring both later rolls it back without any sign of damage.
    let files = [first_segment(&cluster.nodes[1]), cluster.nodes[1].path("watermark")];
    let backup = files.map(|path| (std::fs::read(&path).unwrap(), path));
    cluster.nodes[0].start().await;
    cluster.nodes[1].start().await;
    // Commit writes on replicas 0 and 1 only. Replica 0 can detect their loss only if the history that replaces them
    // has a later term at the index of one of them, so write many.
    for _ in 0..50 {
        write(cluster.at(0), "lost", "v").await;
    }
    let status = cluster.at(0).status();
    cluster.stop().await;
    let lost_term = status.borrow().term;
    // Roll replica 1 back, and let it build another history with replica 2, which never had the lost writes.
    backup.iter().for_each(|(bytes, path)| std::fs::write(path, bytes).unwrap());
    // The rollback also erased replica 1's votes, so old terms are reused. Restart until the term exceeds the lost one.
    for _ in 0..=lost_term {
        cluster.stop().await;
        cluster.nodes[1].start().await;
        cluster.nodes[2].start().await;
        write(cluster.at(2), "other history", "v").await;
        if cluster.at(2).core().read().applied().unwrap().term > lost_term {
            break;
        }
    }
    cluster.nodes[0].start().await;
    let stopped = wait_for(cluster.at(0), |status| status.failed.is_some()).await;
    let reason = stopped.failed.unwrap();
    assert!(reason.contains("lost acknowledged writes"), "{reason}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_member_with_a_damaged_log_fails_to_start_and_does_not_modify_it() {
    let mut cluster = Cluster::start(1, small_segments).await;
    write_marked(&cluster).await;
    cluster.stop().await;
    let path = first_segment(&cluster.nodes[0]);
    let intact = std::fs::read(&path).unwrap();
    edit_at_mark(&path, |bytes, at| bytes[at] ^= 1);
    let damaged = std::fs::read(&path).unwrap();
    let error = cluster.nodes[0].try_start().await.unwrap_err().to_string();
    assert!(error.contains("metastored salvage"), "{error}");
    assert!(std::fs::read(&path).unwrap() == damaged);
    std::fs::write(&path, intact).unwrap();
    cluster.nodes[0].start().await;
    assert_eq!(read(cluster.at(0), "last").await.as_deref(), Some("v"));
    cluster.stop().await;
}
