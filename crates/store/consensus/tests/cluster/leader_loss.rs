//! Tests leader failure and leadership transfer. No acknowledged write may be lost, and no write may be applied twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use consensus::{NotSent, ProposeError};
use tokio::sync::oneshot;

use crate::common::*;

/// The keys that a writer has put, grouped by outcome.
#[derive(Default)]
struct Journal {
    acknowledged: Vec<String>,
    unknown: Vec<String>,
    not_sent: Vec<String>,
}

/// Puts distinct keys sequentially, each once, until `stop` is set. Signals `began` when the first put is acknowledged.
async fn writer(
    handle: consensus::RaftHandle,
    name: String,
    stop: Arc<AtomicBool>,
    mut began: Option<oneshot::Sender<()>>,
) -> Journal {
    let mut journal = Journal::default();
    for i in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("{name}-{i}");
        match try_write(&handle, &key, Duration::from_secs(10)).await {
            Ok(outcome) => {
                outcome.result.expect("the put succeeds");
                journal.acknowledged.push(key);
                if let Some(began) = began.take() {
                    let _ = began.send(());
                }
            }
            Err(ProposeError::Unknown | ProposeError::Stopped) => journal.unknown.push(key),
            Err(ProposeError::NotSent(_)) => journal.not_sent.push(key),
        }
        // Give up if this writer's replica has stopped: it reports a failure, or its writes keep failing.
        if handle.status().borrow().failed.is_some() || journal.unknown.len() > 3 {
            break;
        }
    }
    journal
}

/// Asserts that the version of each key is consistent with the outcome that its writer saw.
fn assert_matches_journal(handle: &consensus::RaftHandle, journal: &Journal) {
    for key in &journal.acknowledged {
        assert_eq!(version(handle, key), 1, "{key} was acknowledged, so it must be applied exactly once");
    }
    for key in &journal.unknown {
        assert!(version(handle, key) <= 1, "{key} was applied twice");
    }
    for key in &journal.not_sent {
        assert_eq!(version(handle, key), 0, "{key} was reported as not sent, but was applied");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_writes_are_applied_exactly_once_across_leader_failures() {
    let mut cluster = Cluster::start(3, default_options).await;
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = Vec::new();
    let mut first_acks = Vec::new();
    for i in 0..3 {
        for w in 0..4 {
            let handle = cluster.at(i).clone();
            let (began, first_ack) = oneshot::channel();
            let task = tokio::spawn(writer(handle, format!("n{i}w{w}"), stop.clone(), Some(began)));
            writers.push((i, task));
            first_acks.push(first_ack);
        }
    }
    // Wait for each writer's first acknowledgement. Otherwise its replica could be stopped before it has written
    // anything.
    for first_ack in first_acks {
        tokio::time::timeout(TIMEOUT, first_ack).await.expect("each writer begins").unwrap();
    }
    // Stop and restart the leader twice. A replica's writers end when it stops, but at least one replica never stops.
    let mut killed = Vec::new();
    for _ in 0..2 {
        let before = committed(&cluster).await;
        wait_for_commit(&cluster, before + 50).await;
        let leader = cluster.leader().await;
        cluster.nodes[leader].stop().await;
        killed.push(leader);
        let before = committed(&cluster).await;
        wait_for_commit(&cluster, before + 50).await;
        cluster.nodes[leader].start().await;
        cluster.wait_until_serving().await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut journals = Vec::new();
    for (replica, writer) in writers {
        let journal = tokio::time::timeout(TIMEOUT, writer).await.expect("no writer hangs").unwrap();
        assert!(!journal.acknowledged.is_empty());
        if !killed.contains(&replica) {
            assert!(
                journal.unknown.is_empty() && journal.not_sent.is_empty(),
                "a write failed on a replica that was never stopped"
            );
        }
        journals.push(journal);
    }
    for i in 0..3 {
        // A read barrier: the journals are compared with the replica's local state.
        cluster.at(i).read_index(TIMEOUT).await.unwrap();
        journals.iter().for_each(|journal| assert_matches_journal(cluster.at(i), journal));
    }
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

/// Returns the highest commit index among the running replicas.
async fn committed(cluster: &Cluster) -> u64 {
    running(cluster).map(|handle| handle.status().borrow().committed).max().unwrap()
}

async fn wait_for_commit(cluster: &Cluster, index: u64) {
    let handle = running(cluster).next().unwrap();
    wait_for(handle, |status| status.committed >= index).await;
}

fn running(cluster: &Cluster) -> impl Iterator<Item = &consensus::RaftHandle> {
    cluster.nodes.iter().filter_map(|node| node.handle.as_ref())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_followers_proposals_survive_a_leader_failure() {
    let mut cluster = Cluster::start(3, default_options).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let handle = cluster.at(follower).clone();
    let mut proposals = Vec::new();
    for i in 0..200 {
        let handle = handle.clone();
        proposals.push(tokio::spawn(async move { try_write(&handle, &format!("k{i}"), TIMEOUT).await }));
        if i == 100 {
            // Stop the leader halfway. The follower resends the pending proposals to the next leader.
            cluster.nodes[leader].stop().await;
        }
    }
    for proposal in proposals {
        proposal.await.unwrap().expect("the resent proposal commits").result.unwrap();
    }
    for i in 0..200 {
        assert_eq!(version(&handle, &format!("k{i}")), 1, "each put is applied exactly once");
    }
    cluster.nodes[leader].start().await;
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn without_a_quorum_a_write_times_out_as_unknown_or_not_sent() {
    let mut cluster = Cluster::start(3, default_options).await;
    let leader = cluster.leader().await;
    write(cluster.at(leader), "before", "v").await;
    let others: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    for i in &others {
        cluster.nodes[*i].stop().await;
    }
    // The leader may append this write before it notices the loss of its quorum. The outcome is then unknown.
    let deadline = Duration::from_millis(300);
    let first = try_write(cluster.at(leader), "lost", deadline).await.unwrap_err();
    assert!(matches!(first, ProposeError::Unknown | ProposeError::NotSent(NotSent::NoLeader)), "{first:?}");
    assert!(cluster.at(leader).read_index(deadline).await.is_err(), "a linearizable read needs a quorum");
    for i in &others {
        cluster.nodes[*i].start().await;
    }
    write(cluster.at(leader), "after", "v").await;
    assert_eq!(read(cluster.at(others[0]), "before").await.as_deref(), Some("v"));
    assert!(version(cluster.at(leader), "lost") <= 1);
    if first == ProposeError::NotSent(NotSent::NoLeader) {
        assert_eq!(version(cluster.at(leader), "lost"), 0);
    }
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leadership_is_transferred_on_request() {
    let mut cluster = Cluster::start(3, default_options).await;
    let leader = cluster.leader().await;
    let to = cluster.at((leader + 1) % 3).status().borrow().member_id;
    write(cluster.at(leader), "k", "v").await;
    wait_for_same_state(&cluster).await;
    cluster.at(leader).transfer_leader(to).await;
    wait_for(cluster.at(leader), |status| status.leader == Some(to)).await;
    write(cluster.at(leader), "k", "w").await;
    // Unlike `transfer_leader`, `hand_over` chooses the successor itself. It returns whether the leadership moved.
    let leader = cluster.leader().await;
    assert!(cluster.at(leader).hand_over(TIMEOUT).await, "another member becomes the leader");
    assert!(!cluster.at(leader).hand_over(TIMEOUT).await, "a follower has no leadership to transfer");
    cluster.nodes[leader].stop().await;
    write(cluster.at((leader + 1) % 3), "k", "x").await;
    cluster.stop().await;
}

/// Followers normally vote for no other candidate during the leader's lease, which lasts `election_max`. They end the lease
/// early if the leader's port refuses connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_stopped_leader_is_replaced_before_its_lease_expires() {
    let lease = Duration::from_secs(5);
    let mut cluster = Cluster::start(3, |options| {
        options.timing.election_min = lease / 2;
        options.timing.election_max = lease;
    })
    .await;
    let leader = cluster.leader().await;
    write(cluster.at(leader), "k", "v").await;
    wait_for_same_state(&cluster).await;
    let stopped_at = tokio::time::Instant::now();
    cluster.nodes[leader].stop().await;
    write(cluster.at((leader + 1) % 3), "k", "w").await;
    assert!(stopped_at.elapsed() < lease, "a write waited {:?}", stopped_at.elapsed());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_idle_leader_does_not_hand_over_to_a_dead_follower() {
    // Long election timeouts prevent an election during the test.
    let mut cluster = Cluster::start(3, |options| {
        options.timing.election_min = Duration::from_secs(2);
        options.timing.election_max = Duration::from_secs(4);
    })
    .await;
    for i in 0..3 {
        wait_for_cluster_info(cluster.at(i)).await;
        write(cluster.at(i), "k", "v").await;
    }
    wait_for_same_state(&cluster).await;
    let leader = cluster.leader().await;
    // Both followers have the whole log. Stop the one with the higher id, which would win the tie as successor.
    let followers = (0..3).filter(|i| *i != leader);
    let dead = followers.max_by_key(|i| cluster.at(*i).status().borrow().member_id).unwrap();
    tokio::time::sleep(4 * fast_timing().heartbeat).await;
    cluster.nodes[dead].stop().await;
    // Let the stopped follower miss a few heartbeats.
    tokio::time::sleep(4 * fast_timing().heartbeat).await;
    let leader = cluster.leader().await;
    // The read makes the live follower respond. Of two followers with equal logs, `hand_over` picks the last to respond.
    cluster.at(leader).read_index(TIMEOUT).await.unwrap();
    assert!(cluster.at(leader).hand_over(TIMEOUT).await, "the live follower becomes the leader");
    cluster.stop().await;
}
