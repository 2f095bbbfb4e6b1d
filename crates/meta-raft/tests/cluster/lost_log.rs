//! A replica whose log has lost acknowledged entries does not vote until it has them again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use meta_raft::RaftOptions;

use crate::common::*;

const MARK: &[u8] = b"first of the lost";

fn small(options: &mut RaftOptions) {
    options.wal.segment_bytes = 64 << 10;
}

fn segment(node: &Node) -> PathBuf {
    node.path("log").join("wal-0000000000000001.log")
}

/// Changes a file, given the offset of `MARK` in it.
fn edit(path: &Path, change: fn(&mut Vec<u8>, usize)) {
    let mut bytes = std::fs::read(path).unwrap();
    let at = bytes.windows(MARK.len()).position(|bytes| bytes == MARK).unwrap();
    change(&mut bytes, at);
    std::fs::write(path, bytes).unwrap();
}

async fn write_marked(cluster: &Cluster) {
    write(cluster.at(0), "marked", str::from_utf8(MARK).unwrap()).await;
    write(cluster.at(0), "last", "v").await;
}

/// A stopped cluster in which only the first two have the last writes.
async fn on_two_of_three() -> Cluster {
    let mut cluster = Cluster::start(3, small).await;
    described(cluster.at(0)).await;
    same_state(&cluster).await;
    cluster.nodes[2].stop().await;
    write_marked(&cluster).await;
    cluster.stop().await;
    cluster
}

async fn survives(damage: fn(&Path)) {
    let mut cluster = on_two_of_three().await;
    damage(&segment(&cluster.nodes[1]));
    // The second start finds a log that looks whole.
    cluster.nodes[1].start().await;
    cluster.nodes[1].stop().await;
    cluster.nodes[1].start().await;
    cluster.nodes[2].start().await;
    assert!(try_write(cluster.at(2), "without a quorum", Duration::from_secs(3)).await.is_err());
    assert_eq!(cluster.at(1).damage_report().unrepaired, 1);
    cluster.nodes[0].start().await;
    cluster.serving().await;
    let report = cluster.at(1).damage_report();
    assert_eq!((report.found, report.repaired, report.unrepaired), (1, 1, 0));
    cluster.nodes[0].stop().await;
    write(cluster.at(1), "it votes again", "v").await;
    assert_eq!(read(cluster.at(2), "last").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_leader_is_elected_without_the_lost_entries() {
    tokio::join!(
        survives(|path| edit(path, |bytes, at| bytes.truncate(at))),
        survives(|path| edit(path, |bytes, at| bytes[at..].fill(0))),
        survives(|path| edit(path, |bytes, at| bytes[at] ^= 1)),
        survives(|path| std::fs::remove_file(path).unwrap()),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cluster_in_which_all_are_in_doubt_recovers() {
    let mut cluster = on_two_of_three().await;
    for node in &mut cluster.nodes {
        std::fs::write(node.path("watermark"), "damaged").unwrap();
        node.start().await;
    }
    cluster.serving().await;
    assert_eq!(read(cluster.at(2), "last").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_stops_if_the_cluster_has_lost_what_it_committed() {
    let mut cluster = Cluster::start(3, small).await;
    described(cluster.at(0)).await;
    same_state(&cluster).await;
    cluster.stop().await;
    let files = [segment(&cluster.nodes[1]), cluster.nodes[1].path("watermark")];
    let older = files.map(|path| (std::fs::read(&path).unwrap(), path));
    cluster.nodes[0].start().await;
    cluster.nodes[1].start().await;
    // The older copy has also lost its votes, so the other history can use the same terms. The logs differ visibly
    // only if it reaches a later term at an index of the lost entries.
    for _ in 0..50 {
        write(cluster.at(0), "lost", "v").await;
    }
    let status = cluster.at(0).status();
    cluster.stop().await;
    let lost_term = status.borrow().term;
    older.iter().for_each(|(bytes, path)| std::fs::write(path, bytes).unwrap());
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
async fn a_sole_member_leaves_its_damaged_log_as_it_is() {
    let mut cluster = Cluster::start(1, small).await;
    write_marked(&cluster).await;
    cluster.stop().await;
    let path = segment(&cluster.nodes[0]);
    let intact = std::fs::read(&path).unwrap();
    edit(&path, |bytes, at| bytes[at] ^= 1);
    let damaged = std::fs::read(&path).unwrap();
    let error = cluster.nodes[0].try_start().await.unwrap_err().to_string();
    assert!(error.contains("metastored salvage"), "{error}");
    assert!(std::fs::read(&path).unwrap() == damaged);
    std::fs::write(&path, intact).unwrap();
    cluster.nodes[0].start().await;
    assert_eq!(read(cluster.at(0), "last").await.as_deref(), Some("v"));
    cluster.stop().await;
}
