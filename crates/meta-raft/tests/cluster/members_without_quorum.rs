//! A leader that has lost its quorum gives no response that depends on an uncommitted or outdated membership.

use std::time::Duration;

use futures_util::future::join_all;
use meta_raft::{ChangeError, MemberChange, RaftHandle, RaftOptions};
use tokio::time::{sleep, timeout};

use crate::common::*;
use crate::partitions::{new_leader, start_cut};

/// The timeout of a request that cannot complete.
const BRIEFLY: Duration = Duration::from_millis(300);
const LEARNER: u64 = 7;

/// Lets the leader append entries for a while after it has lost its quorum.
fn long_lease(options: &mut RaftOptions) {
    options.timing.election_min = Duration::from_secs(1);
    options.timing.election_max = Duration::from_secs(2);
    options.max_learners = 2;
}

fn add(id: u64, peer_addr: &str) -> MemberChange {
    MemberChange::Add { id, peer_addr: peer_addr.to_owned(), learner: true }
}

/// An address at which no replica listens.
fn unused_addr() -> String {
    format!("{}:1", testkit::own_address())
}

async fn assert_undecided(leader: &RaftHandle, change: &MemberChange) {
    let result = leader.change_members(change.clone(), BRIEFLY).await;
    assert!(matches!(result, Err(ChangeError::Unknown | ChangeError::NoLeader)), "{change:?}: {result:?}");
}

async fn retry_without_quorum(change: MemberChange) {
    let (mut cluster, nets) = start_cut(long_lease).await;
    let leader = cluster.leader().await;
    described(cluster.at(leader)).await;
    let peer_addr = cluster.newcomer("r4").await.options.peer_addr.clone();
    cluster.at(leader).change_members(add(LEARNER, &peer_addr), SOON).await.unwrap();
    cluster.nodes[3].start().await;
    cluster.serving().await;
    nets[leader].set_cut(true);
    // The first request appends the change. The second finds it in the leader's log.
    for _ in 0..2 {
        assert_undecided(cluster.at(leader), &change).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_uncommitted_removal_is_not_reported_as_applied() {
    retry_without_quorum(MemberChange::Remove { id: LEARNER }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_uncommitted_promotion_is_not_reported_as_applied() {
    retry_without_quorum(MemberChange::Promote { id: LEARNER }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_uncommitted_update_is_not_reported_as_applied() {
    retry_without_quorum(MemberChange::Update { id: LEARNER, peer_addr: unused_addr() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_uncommitted_addition_is_not_reported_as_applied() {
    retry_without_quorum(add(LEARNER + 1, &unused_addr())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_deposed_leader_does_not_deny_a_member_that_its_successor_added() {
    let (mut cluster, nets) = start_cut(|_| {}).await;
    let old = cluster.leader().await;
    join_all((0..3).map(|i| described(cluster.at(i)))).await;
    nets[old].set_cut(true);
    let new = new_leader(&cluster, old).await;
    cluster.at(new).change_members(add(LEARNER, &unused_addr()), SOON).await.unwrap();
    let remove = MemberChange::Remove { id: LEARNER };
    assert_undecided(cluster.at(old), &remove).await;
    nets[old].set_cut(false);
    cluster.at(old).change_members(remove, SOON).await.unwrap();
    cluster.stop().await;
}

/// If the claim were lost with the leader, a second directory could become the same member.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_does_not_join_on_an_uncommitted_claim() {
    let (mut cluster, nets) = start_cut(long_lease).await;
    let leader = cluster.leader().await;
    described(cluster.at(leader)).await;
    let own_net = cluster.newcomer("r4").await.behind_cut_net().await;
    let slot = add(LEARNER, &cluster.nodes[3].options.peer_addr);
    cluster.at(leader).change_members(slot, SOON).await.unwrap();
    let mut status = cluster.at(leader).status();
    let cut_followers = |cut| (1..3).for_each(|i| nets[(leader + i) % 3].set_cut(cut));
    cut_followers(true);
    let mut starting = Box::pin(cluster.nodes[3].start());
    let repeat_claim = async {
        let appended = status.wait_for(|it| it.member(LEARNER).is_some_and(|it| !it.member.is_vacant()));
        // On a stalled machine the lease expires first, and nothing is appended.
        drop(timeout(Duration::from_secs(2), appended).await);
        own_net.set_cut(true);
        sleep(Duration::from_millis(50)).await;
        own_net.set_cut(false);
        sleep(Duration::from_secs(2)).await;
    };
    tokio::select! {
        () = &mut starting => panic!("the replica joined without a quorum"),
        () = repeat_claim => {}
    }
    cut_followers(false);
    starting.await;
    assert_eq!(wait_for(cluster.at(3), |status| status.serving).await.member_id, LEARNER);
    cluster.stop().await;
}
