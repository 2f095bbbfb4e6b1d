//! Tests that a stopped cluster starts from data directories of feature level 4.

use std::sync::Arc;

use consensus::RaftHandle;
use kv_types::limits::MIN_FEATURE_LEVEL;
use raft_storage::{DiskGenerations, Generations, Identity, Position, RealDisk};
use state_machine::Record;

use crate::common::*;
use crate::stored_values::{assert_values, cluster_with_values, values_on_disk};

/// Returns the position and the records of a full checkpoint of the replica's state.
fn full_checkpoint(handle: &RaftHandle) -> (Position, Vec<Record>) {
    let mut frozen = handle.core().read().freeze();
    let at = frozen.applied().unwrap();
    (Position { term: at.term, index: at.index }, frozen.step(usize::MAX))
}

/// Gives a stopped replica's directory the form of level 4: only this full checkpoint, no tables and no watermark.
fn downgrade(node: &Node, (position, records): (Position, Vec<Record>)) {
    let generations = DiskGenerations::open_dir(Arc::new(RealDisk), &node.path("checkpoints")).unwrap();
    let replaced: Vec<_> = generations.list().unwrap().into_iter().flatten().collect();
    let membership = &replaced.iter().max_by_key(|generation| generation.number).unwrap().extra;
    generations.build(position, membership, &mut records.into_iter().map(Ok)).unwrap();
    for generation in &replaced {
        generations.remove(&generation.name).unwrap();
    }
    node.remove_dir("tables");
    std::fs::remove_file(node.path("watermark")).unwrap();
    let dir = &node.options.data_dir;
    let identity = Identity::load(&RealDisk, dir).unwrap().unwrap();
    std::fs::remove_file(node.path("identity")).unwrap();
    identity.mark_level(&RealDisk, dir, 4).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_at_different_log_positions_convert_their_directories_and_agree() {
    let mut cluster = cluster_with_values(3, values_on_disk).await;
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    // A write follows each checkpoint. The first replica also stops before its write, and so lacks all three.
    let mut checkpoints = Vec::new();
    for replica in [lagging, third_replica(leader, lagging), leader] {
        checkpoints.push((replica, full_checkpoint(cluster.at(replica))));
        cluster.nodes[lagging].stop().await;
        write(cluster.at(leader), "later", "v").await;
    }
    cluster.stop().await;
    for (replica, checkpoint) in checkpoints {
        downgrade(&cluster.nodes[replica], checkpoint);
    }

    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    cluster.wait_until_serving().await;
    for (replica, node) in cluster.nodes.iter().enumerate() {
        assert_eq!(read(cluster.at(replica), "later").await.as_deref(), Some("v"));
        assert_eq!(version(cluster.at(replica), "later"), 3);
        assert_values(cluster.at(replica));
        assert_eq!(Identity::marked_level(&RealDisk, &node.options.data_dir), MIN_FEATURE_LEVEL);
        assert!(node.path("watermark").exists());
    }
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}
