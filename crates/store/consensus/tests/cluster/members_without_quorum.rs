//! Tests that a leader without a quorum never responds on the basis of an uncommitted or outdated membership.

use std::time::Duration;

use consensus::{ChangeError, MemberChange, RaftHandle, RaftOptions};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::common::*;
use crate::partitions::{start_with_cuttable_nets, wait_for_new_leader};

/// The timeout of a request that cannot complete.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
const LEARNER_ID: u64 = 7;

/// Lengthens the leader's lease (its election timeout), so that it still appends entries after losing its quorum.
fn long_lease(options: &mut RaftOptions) {
    options.timing.election_min = Duration::from_secs(1);
    options.timing.election_max = Duration::from_secs(2);
    // One test adds a second learner, which the default limit would reject.
    options.max_learners = 2;
}

fn add_learner(id: u64, peer_addr: &str) -> MemberChange {
    MemberChange::Add { id, peer_addr: peer_addr.to_owned(), learner: true }
}

/// An address at which no replica listens.
fn unused_addr() -> String {
    format!("{}:1", testkit::own_address())
}

/// Asserts that `change` neither succeeds nor is rejected: it fails with an unknown outcome or for lack of a leader.
async fn assert_undecided(leader: &RaftHandle, change: &MemberChange) {
    let result = leader.change_members(change.clone(), SHORT_TIMEOUT).await;
    assert!(matches!(result, Err(ChangeError::Unknown | ChangeError::NoLeader)), "{change:?}: {result:?}");
}

/// Adds a learner, partitions the leader, and requests `change` twice. Neither request may get a definite result.
async fn retry_without_quorum(change: MemberChange) {
    let (mut cluster, nets) = start_with_cuttable_nets(long_lease).await;
    let leader = cluster.leader().await;
    // Members can be added only once the cluster has recorded its feature level.
    wait_for_cluster_info(cluster.at(leader)).await;
    let peer_addr = cluster.add_node("r4").await.options.peer_addr.clone();
    cluster.at(leader).change_members(add_learner(LEARNER_ID, &peer_addr), TIMEOUT).await.unwrap();
    cluster.nodes[3].start().await;
    cluster.wait_until_serving().await;
    nets[leader].partition();
    // The first request appends the change. The second finds it in the leader's log.
    for _ in 0..2 {
        assert_undecided(cluster.at(leader), &change).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_uncommitted_removal_is_not_reported_as_applied() {
    retry_without_quorum(MemberChange::Remove { id: LEARNER_ID }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_uncommitted_promotion_is_not_reported_as_applied() {
    retry_without_quorum(MemberChange::Promote { id: LEARNER_ID }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_uncommitted_update_is_not_reported_as_applied() {
    retry_without_quorum(MemberChange::Update { id: LEARNER_ID, peer_addr: unused_addr() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_uncommitted_addition_is_not_reported_as_applied() {
    retry_without_quorum(add_learner(LEARNER_ID + 1, &unused_addr())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_deposed_leader_does_not_report_a_new_member_as_not_found() {
    let (mut cluster, nets) = start_with_cuttable_nets(default_options).await;
    let old = cluster.leader().await;
    join_all((0..3).map(|i| wait_for_cluster_info(cluster.at(i)))).await;
    nets[old].partition();
    let new = wait_for_new_leader(&cluster, old).await;
    cluster.at(new).change_members(add_learner(LEARNER_ID, &unused_addr()), TIMEOUT).await.unwrap();
    // The old leader has not seen the addition. It must not reject the removal with "member not found".
    let remove = MemberChange::Remove { id: LEARNER_ID };
    assert_undecided(cluster.at(old), &remove).await;
    nets[old].reconnect();
    cluster.at(old).change_members(remove, TIMEOUT).await.unwrap();
    cluster.stop().await;
}

/// A joining replica claims its member slot with a log entry. If it joined on an uncommitted claim and that entry were
/// lost with the leader, a second directory could become the same member.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_does_not_join_on_an_uncommitted_claim() {
    let (mut cluster, nets) = start_with_cuttable_nets(long_lease).await;
    let leader = cluster.leader().await;
    wait_for_cluster_info(cluster.at(leader)).await;
    let joiner_net = cluster.add_node("r4").await.use_cuttable_net().await;
    let slot = add_learner(LEARNER_ID, &cluster.nodes[3].options.peer_addr);
    cluster.at(leader).change_members(slot, TIMEOUT).await.unwrap();
    let mut status = cluster.at(leader).status();
    let follower_nets = [&nets[(leader + 1) % 3], &nets[(leader + 2) % 3]];
    follower_nets.iter().for_each(|net| net.partition());
    let mut starting = Box::pin(cluster.nodes[3].start());
    let repeat_claim = async {
        let appended =
            status.wait_for(|status| status.member(LEARNER_ID).is_some_and(|slot| !slot.member.is_vacant()));
        // Wait until the leader appends the claim. Ignore a timeout: on a stalled machine its lease expires first.
        drop(timeout(Duration::from_secs(2), appended).await);
        // Break the connection, so that the replica repeats its claim and the leader finds it in its log.
        joiner_net.partition();
        sleep(Duration::from_millis(50)).await;
        joiner_net.reconnect();
        // Leave time for the repeated claim. The replica must not finish its start meanwhile.
        sleep(Duration::from_secs(2)).await;
    };
    tokio::select! {
        () = &mut starting => panic!("the replica joined without a quorum"),
        () = repeat_claim => {}
    }
    follower_nets.iter().for_each(|net| net.reconnect());
    starting.await;
    assert_eq!(wait_for(cluster.at(3), |status| status.serving).await.member_id, LEARNER_ID);
    cluster.stop().await;
}
