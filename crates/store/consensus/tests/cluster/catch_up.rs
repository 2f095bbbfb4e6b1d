//! Tests that a replica catches up from a checkpoint (Raft's snapshot) when the others have purged the entries that it
//! missed.

use std::sync::Arc;
use std::time::Duration;

use consensus::{AppliedBatch, ApplyHook};
use kv_types::Revision;
use parking_lot::Mutex;

use crate::common::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_lagging_replica_gets_a_checkpoint_and_then_restarts_from_it() {
    let mut cluster = Cluster::start(3, small_log).await;
    write(cluster.at(0), "old", "v").await;
    wait_for_same_state(&cluster).await;
    let lagging = (cluster.leader().await + 1) % 3;
    let last = cluster.at(lagging).status().borrow().last_log;
    cluster.nodes[lagging].stop().await;
    let other = (lagging + 1) % 3;
    // Purge past the stopped replica's last entry, with a margin, so that it cannot catch up from the log.
    write_until_purged(&cluster, Via(other), PastIndex(last + 10)).await;
    write(cluster.at(other), "new", "v").await;

    cluster.nodes[lagging].start().await;
    cluster.wait_until_serving().await;
    wait_for_same_state(&cluster).await;
    assert_eq!(read(cluster.at(lagging), "old").await.as_deref(), Some("v"));
    assert_eq!(read(cluster.at(lagging), "new").await.as_deref(), Some("v"));
    // The replica caught up from a checkpoint, not from entries. The status reports it shortly after it is installed.
    wait_for(cluster.at(lagging), |status| status.checkpoint > Some(last)).await;

    // Restart again. The replica now recovers from the received checkpoint and the log after it.
    write(cluster.at(other), "newer", "v").await;
    wait_for_same_state(&cluster).await;
    cluster.nodes[lagging].stop().await;
    write(cluster.at(other), "newest", "v").await;
    cluster.nodes[lagging].start().await;
    cluster.wait_until_serving().await;
    assert_eq!(read(cluster.at(lagging), "newest").await.as_deref(), Some("v"));
    write(cluster.at(lagging), "from-it", "v").await;
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_full_restart_after_many_checkpoints_loses_no_key() {
    let mut cluster = Cluster::start(3, small_log).await;
    for i in 0..30 {
        write(cluster.at(i % 3), &format!("k{i}"), "v").await;
    }
    write_until_purged(&cluster, Via(0), PastIndex(60)).await;
    wait_for_same_state(&cluster).await;
    let hash_before_restart = cluster.at(0).core().read().state_hash();
    cluster.stop().await;
    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    cluster.wait_until_serving().await;
    wait_for_same_state(&cluster).await;
    for i in 0..30 {
        assert_eq!(read(cluster.at(i % 3), &format!("k{i}")).await.as_deref(), Some("v"));
    }
    // A restarted replica registers its new boot in the deduplication state, which changes the hash. The incrementally
    // maintained hash must still equal a full recomputation.
    let hashes = |core: &state_machine::Core| (core.state_hash(), core.recompute_hash());
    let (incremental, recomputed) = hashes(&cluster.at(1).core().read());
    assert_ne!(incremental, hash_before_restart);
    assert_eq!(incremental, recomputed);
    cluster.stop().await;
}

/// Records the revisions and jumps that the apply hook reports. Watches are fed by the same hook.
#[derive(Default)]
struct RecordingHook(Mutex<Vec<Seen>>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Seen {
    Revision(Revision),
    /// The replica installed a checkpoint, and so skipped to revision `to`.
    Jumped {
        to: Revision,
        compact: Revision,
    },
}

impl ApplyHook for RecordingHook {
    fn applied(&self, batches: Vec<AppliedBatch>) {
        let revisions =
            batches.iter().flat_map(|batch| &batch.written).map(|written| Seen::Revision(written.revision()));
        self.0.lock().extend(revisions);
    }

    fn jumped(&self, to: Revision, compact: Revision) {
        self.0.lock().push(Seen::Jumped { to, compact });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_apply_hook_reports_every_revision_or_a_jump() {
    let mut cluster = Cluster::start(3, small_log).await;
    let lagging = (cluster.leader().await + 1) % 3;
    let other = (lagging + 1) % 3;
    cluster.nodes[lagging].stop().await;
    let last = cluster.at(other).status().borrow().last_log;
    write_until_purged(&cluster, Via(other), PastIndex(last + 10)).await;
    let hook = Arc::new(RecordingHook::default());
    cluster.nodes[lagging].start_with(hook.clone()).await;
    cluster.wait_until_serving().await;
    for _ in 0..10 {
        write(cluster.at(lagging), "k", "v").await;
    }
    let seen = hook.0.lock().clone();
    let jumps = seen.iter().filter(|seen| matches!(seen, Seen::Jumped { .. })).count();
    assert!(jumps >= 1, "{seen:?}");
    // Revisions must be consecutive, except across a reported jump.
    let mut previous = None;
    for seen in &seen {
        match seen {
            Seen::Revision(revision) => {
                assert!(
                    previous.is_none_or(|previous| previous + 1 == *revision),
                    "a gap before {revision}: {seen:?}"
                );
                previous = Some(*revision);
            }
            Seen::Jumped { to, .. } => {
                assert!(previous.is_none_or(|previous| previous <= *to), "the revision jumped backwards");
                previous = Some(*to);
            }
        }
    }
    assert_eq!(previous, Some(cluster.at(lagging).core().read().revision()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_write_does_not_hang_while_its_replica_installs_a_checkpoint() {
    // A checkpoint may cover a proposal's entry, so that the proposer never applies it. The proposal must still succeed
    // or fail before its deadline.
    let mut cluster = Cluster::start(3, small_log).await;
    let lagging = (cluster.leader().await + 1) % 3;
    let other = (lagging + 1) % 3;
    cluster.nodes[lagging].stop().await;
    write_until_purged(&cluster, Via(other), PastIndex(30)).await;
    cluster.nodes[lagging].start().await;
    let handle = cluster.at(lagging).clone();
    let proposals: Vec<_> = (0..20)
        .map(|i| {
            let handle = handle.clone();
            tokio::spawn(async move { (i, try_write(&handle, &format!("early{i}"), TIMEOUT).await) })
        })
        .collect();
    for proposal in proposals {
        let (i, outcome) = tokio::time::timeout(Duration::from_secs(20), proposal)
            .await
            .expect("the proposal does not hang")
            .unwrap();
        if outcome.is_ok() {
            assert_eq!(version(&handle, &format!("early{i}")), 1, "the put is applied exactly once");
        }
    }
    cluster.wait_until_serving().await;
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}
