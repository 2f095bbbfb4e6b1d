//! Tests that a replica fails to start if its data directory has files of another cluster or member, and that the
//! failed start leaves its own files usable. A missing file and an outdated copy of the log also fail the start.

use std::path::{Path, PathBuf};

use consensus::{CheckpointKind, RaftOptions, StartError};

use self::Change::{Missing, ReplacedBy};
use crate::common::*;

#[derive(PartialEq)]
enum Log {
    Whole,
    Purged,
}

/// Returns a stopped cluster that has the key `own`. All such clusters have the same cluster name and member names, so
/// only their ids tell their files apart.
async fn stopped_cluster(members: usize, log: Log) -> Cluster {
    let small = |options: &mut RaftOptions| {
        small_log(options);
        options.checkpoints.kind = CheckpointKind::Disk;
    };
    let mut cluster = Cluster::start(members, small).await;
    wait_for_cluster_info(cluster.at(0)).await;
    write(cluster.at(0), "own", "v").await;
    if log == Log::Purged {
        write_until_purged(&cluster, Via(0), PastIndex(5)).await;
    }
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
    cluster
}

fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        std::fs::create_dir(to).unwrap();
        for entry in from.read_dir().unwrap().map(Result::unwrap) {
            copy(&entry.path(), &to.join(entry.file_name()));
        }
    } else {
        std::fs::copy(from, to).unwrap();
    }
}

/// What happens to a file or subdirectory of the data directory.
enum Change {
    ReplacedBy(PathBuf),
    Missing,
}

/// Applies `change` to `name`. Asserts that two starts fail with an error that contains `cause`, and then restores the
/// original.
async fn assert_start_fails(node: &mut Node, name: &str, change: Change, cause: &str) {
    let (path, saved_original) = (node.path(name), node.path("own"));
    std::fs::rename(&path, &saved_original).unwrap();
    if let ReplacedBy(replacement) = change {
        copy(&replacement, &path);
    }
    for _ in 0..2 {
        let error = node.try_start().await.expect_err(cause);
        assert!(matches!(&error, StartError::Identity(why) if why.contains(cause)), "{name}: {error}");
    }
    if path.is_dir() {
        node.remove_dir(name);
    }
    std::fs::rename(&saved_original, &path).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_of_another_cluster_are_rejected() {
    // The "old" clusters have checkpoints and a purged log. The "young" ones still have their whole log.
    let (mut old, other_old, mut young, other_young) = tokio::join!(
        stopped_cluster(1, Log::Purged),
        stopped_cluster(1, Log::Purged),
        stopped_cluster(1, Log::Whole),
        stopped_cluster(1, Log::Whole)
    );
    let (other_old, other_young) = (&other_old.nodes[0], &other_young.nodes[0]);
    for node in [&mut old.nodes[0], &mut young.nodes[0]] {
        assert_start_fails(
            node,
            "checkpoints",
            ReplacedBy(other_old.path("checkpoints")),
            "belongs to cluster",
        )
        .await;
        assert_start_fails(
            node,
            "identity",
            ReplacedBy(other_old.path("identity")),
            "the identity file belongs to",
        )
        .await;
        assert_start_fails(node, "log", ReplacedBy(other_young.path("log")), "the log belongs to cluster")
            .await;
        assert_start_fails(node, "identity", Missing, "no identity file").await;
        assert_start_fails(node, "log", Missing, "its Raft log is missing").await;
    }
    // A purged log has lost the entry with the cluster id. Its unknown member ids show that it is foreign.
    assert_start_fails(
        &mut old.nodes[0],
        "log",
        ReplacedBy(other_old.path("log")),
        "belongs to another cluster",
    )
    .await;
    for mut cluster in [old, young] {
        cluster.nodes[0].start().await;
        assert_eq!(read(cluster.at(0), "own").await.as_deref(), Some("v"));
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_of_another_member_is_rejected() {
    let mut cluster = stopped_cluster(2, Log::Whole).await;
    for name in ["log", "log/wal-0000000000000001.log"] {
        let other = cluster.nodes[1].path(name);
        assert_start_fails(
            &mut cluster.nodes[0],
            name,
            ReplacedBy(other),
            "written by cluster member \"r2\"",
        )
        .await;
    }
}

/// The log is replaced with an older copy of itself. Each restart begins a new term, so the checkpoint has a later term
/// than any entry in that copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_voter_rejects_a_log_from_before_its_checkpoints_term() {
    let mut cluster = stopped_cluster(1, Log::Whole).await;
    let backup = cluster.nodes[0].path("backup");
    copy(&cluster.nodes[0].path("log"), &backup);
    cluster.nodes[0].start().await;
    // The checkpoint must cover an entry of the new term.
    write(cluster.at(0), "new", "v").await;
    let last = cluster.at(0).status().borrow().last_log;
    write_until_purged(&cluster, Via(0), PastIndex(last + 5)).await;
    cluster.stop().await;
    // Write one entry with checkpoints disabled. If a checkpoint covered the whole log, the older copy would lose
    // nothing, and the replica would start.
    cluster.nodes[0].options.checkpoints.min_log_bytes = 1 << 30;
    cluster.nodes[0].start().await;
    write(cluster.at(0), "only in the log", "v").await;
    cluster.stop().await;
    assert_start_fails(&mut cluster.nodes[0], "log", ReplacedBy(backup), "an older copy").await;
}
