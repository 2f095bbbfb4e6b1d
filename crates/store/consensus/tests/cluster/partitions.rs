//! Tests writes, reads and elections while one replica is partitioned from the others, and after it reconnects.

use std::time::Duration;

use consensus::{ProposeError, RaftHandle, RaftOptions};
use tokio::task::JoinHandle;

use crate::common::*;
use crate::cut_net::CuttableNet;

/// Starts three replicas, and returns them with the networks that can partition each of them.
pub(crate) async fn start_with_cuttable_nets(
    adjust: impl Fn(&mut RaftOptions),
) -> (Cluster, Vec<CuttableNet>) {
    let mut cluster = Cluster::prepare(3, adjust).await;
    let mut nets = Vec::new();
    for node in &mut cluster.nodes {
        nets.push(node.use_cuttable_net().await);
    }
    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    cluster.wait_until_serving().await;
    (cluster, nets)
}

/// Waits until the other two replicas have elected a successor to the leader `partitioned`, and returns its index.
pub(crate) async fn wait_for_new_leader(cluster: &Cluster, partitioned: usize) -> usize {
    let old = cluster.at(partitioned).status().borrow().member_id;
    let other = (partitioned + 1) % 3;
    let status =
        wait_for(cluster.at(other), |status| status.leader.is_some_and(|leader| leader != old)).await;
    let ids: Vec<u64> = (0..3).map(|i| cluster.at(i).status().borrow().member_id).collect();
    ids.iter().position(|id| Some(*id) == status.leader).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_partitioned_leaders_uncommitted_writes_are_retried_and_applied_once() {
    let (mut cluster, nets) = start_with_cuttable_nets(default_options).await;
    let old = cluster.leader().await;
    let handle = cluster.at(old).clone();
    write(&handle, "before", "v").await;
    nets[old].partition();
    // Propose immediately, while the old leader still considers itself the leader and appends to its own log.
    let proposals: Vec<_> = (0..20)
        .map(|i| {
            let handle = handle.clone();
            tokio::spawn(async move { try_write(&handle, &format!("k{i}"), TIMEOUT).await })
        })
        .collect();
    let new = wait_for_new_leader(&cluster, old).await;
    write(cluster.at(new), "meanwhile", "v").await;
    nets[old].reconnect();
    for proposal in proposals {
        let outcome = tokio::time::timeout(Duration::from_secs(15), proposal)
            .await
            .expect("the proposal does not hang")
            .unwrap();
        outcome.expect("the resent proposal commits").result.unwrap();
    }
    for i in 0..20 {
        assert_eq!(version(&handle, &format!("k{i}")), 1, "each put is applied exactly once");
    }
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_partitioned_leader_serves_no_stale_read() {
    let (mut cluster, nets) = start_with_cuttable_nets(default_options).await;
    let old = cluster.leader().await;
    write(cluster.at(old), "k", "old").await;
    nets[old].partition();
    let new = wait_for_new_leader(&cluster, old).await;
    write(cluster.at(new), "k", "new").await;
    assert_eq!(read_local(cluster.at(old), "k").as_deref(), Some("old"), "the old leader's state is stale");
    assert!(
        cluster.at(old).read_index(Duration::from_secs(1)).await.is_err(),
        "the old leader must not serve a linearizable read"
    );
    let waiting = {
        let handle = cluster.at(old).clone();
        tokio::spawn(async move { read(&handle, "k").await })
    };
    nets[old].reconnect();
    assert_eq!(waiting.await.unwrap().as_deref(), Some("new"));
    cluster.stop().await;
}

/// A follower forwards writes and then catches up from a checkpoint, so it never applies the entries of those writes.
/// Each write must still return, with a result or an unknown outcome, long before its deadline of 60 s.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_write_covered_by_an_installed_checkpoint_returns_before_its_deadline() {
    let (mut cluster, nets) = start_with_cuttable_nets(small_log).await;
    let partitioned = (cluster.leader().await + 1) % 3;
    let other = (partitioned + 1) % 3;
    let handle = cluster.at(partitioned).clone();
    // This write opens the connection on which the follower forwards.
    write(&handle, "before", "v").await;
    wait_for_same_state(&cluster).await;
    let last = cluster.at(other).status().borrow().last_log;
    // The leader receives and commits the next writes, but the follower does not learn that.
    nets[partitioned].stall_reads();
    let proposals = spawn_writes(&handle, 50);
    wait_for(cluster.at(other), |status| status.last_log > last).await;
    nets[partitioned].partition();
    // Hide the partitioned replica from `write_until_purged`, because only the other two can purge. The purge must pass
    // all 50 proposals.
    let hidden = cluster.nodes[partitioned].handle.take();
    write_until_purged(&cluster, Via(other), PastIndex(last + 50)).await;
    cluster.nodes[partitioned].handle = hidden;
    nets[partitioned].reconnect();
    assert!(count_unknown(proposals).await > 0, "the checkpoint covered no write");
    wait_for_same_state(&cluster).await;
    assert!((0..50).all(|i| version(&handle, &format!("k{i}")) <= 1), "a put was applied twice");
    cluster.stop().await;
}

type Proposal = JoinHandle<Result<(), ProposeError>>;

/// Starts puts of the keys `k0`, `k1` and so on, each with a deadline of 60 s.
fn spawn_writes(handle: &RaftHandle, count: usize) -> Vec<Proposal> {
    let spawn = |i| {
        let handle = handle.clone();
        tokio::spawn(async move {
            let outcome = try_write(&handle, &format!("k{i}"), Duration::from_secs(60)).await?;
            outcome.result.expect("the put succeeds");
            Ok(())
        })
    };
    (0..count).map(spawn).collect()
}

/// Returns the number of proposals whose outcome is unknown. Asserts that all others succeed, and that none waits for its
/// deadline.
async fn count_unknown(proposals: Vec<Proposal>) -> usize {
    let mut unknown = 0;
    for proposal in proposals {
        let ended = tokio::time::timeout(Duration::from_secs(20), proposal).await;
        if let Err(error) = ended.expect("the proposal returns before its deadline").unwrap() {
            assert_eq!(error, ProposeError::Unknown);
            unknown += 1;
        }
    }
    unknown
}

/// The old leader's uncommitted entries conflict with the entries that the others committed at the same indexes. The
/// others have purged those entries by the time it reconnects.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_partitioned_leader_with_conflicting_entries_recovers_from_a_checkpoint() {
    let (mut cluster, nets) = start_with_cuttable_nets(small_log).await;
    let old = cluster.leader().await;
    let handle = cluster.at(old).clone();
    write(&handle, "before", "v").await;
    let last = handle.status().borrow().last_log;
    nets[old].partition();
    let proposals = spawn_writes(&handle, 20);
    // Wait until the old leader has appended an entry that it cannot commit.
    let pending = wait_for(&handle, |status| status.last_log > last).await.last_log;
    let new = wait_for_new_leader(&cluster, old).await;
    // Hide the old leader from `write_until_purged`, because only the other two can purge. The purge must pass
    // all 20 proposals, which the old leader may still be appending.
    let hidden = cluster.nodes[old].handle.take();
    write_until_purged(&cluster, Via(new), PastIndex(pending + 20)).await;
    cluster.nodes[old].handle = hidden;
    nets[old].reconnect();
    assert!(count_unknown(proposals).await > 0, "the checkpoint replaced no appended write");
    write(&handle, "after", "v").await;
    wait_for_same_state(&cluster).await;
    assert!((0..20).all(|i| version(&handle, &format!("k{i}")) <= 1), "a put was applied twice");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_follower_that_cannot_connect_to_the_leader_does_not_depose_it() {
    let (mut cluster, nets) = start_with_cuttable_nets(|options| {
        // Long election timeouts keep the brief partition below from causing an ordinary election.
        options.timing.election_min = Duration::from_secs(2);
        options.timing.election_max = Duration::from_secs(4);
    })
    .await;
    let leader = cluster.leader().await;
    let blocked = (leader + 1) % 3;
    let term = cluster.at(leader).status().borrow().term;
    nets[blocked].refuse(&cluster.nodes[leader].options.peer_addr);
    // Break all of the leader's connections briefly. The blocked follower then gets "connection refused", as if the
    // leader's process had exited.
    nets[leader].partition();
    tokio::time::timeout(TIMEOUT, nets[blocked].wait_for_refused_connection())
        .await
        .expect("the follower tries to reconnect to the leader");
    nets[leader].reconnect();
    for i in 0..20 {
        write(cluster.at(leader), "k", &i.to_string()).await;
        wait_for_same_state(&cluster).await;
    }
    assert_eq!(cluster.at(leader).status().borrow().term, term, "the leader was deposed");
    cluster.stop().await;
}
