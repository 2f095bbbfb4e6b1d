//! Tests adding, promoting and removing members while the cluster serves requests.
//!
//! Adding a member creates a vacant *member slot* with a peer address. The replica that starts at that address claims it.

use consensus::{ChangeError, ChangeRejection, MemberChange, RaftHandle, StartError};

use crate::common::*;

#[derive(PartialEq)]
enum Role {
    /// Becomes a voter automatically once it has caught up.
    Voter,
    Learner,
}

/// Asks the replica `via` to add a member slot for `newcomer`, and returns the random member id.
async fn add_member(via: &RaftHandle, newcomer: &Node, role: Role) -> u64 {
    // Member ids have 63 bits.
    let id = seams().rng.next_u64() >> 1;
    let peer_addr = newcomer.options.peer_addr.clone();
    let change = MemberChange::Add { id, peer_addr, learner: role == Role::Learner };
    via.change_members(change, TIMEOUT).await.expect("the member is added");
    id
}

/// Waits until the replica sees `count` voters.
async fn wait_for_voter_count(handle: &RaftHandle, count: usize) {
    wait_for(handle, |status| status.members.iter().filter(|member| member.voter).count() == count).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cluster_grows_from_one_member_to_three_and_survives_losing_the_first() {
    let mut cluster = Cluster::start(1, small_log).await;
    // Purge the log, so that a new member needs a checkpoint.
    write_until_purged(&cluster, Via(0), PastIndex(20)).await;
    write(cluster.at(0), "old", "v").await;
    for (newcomer, name) in [(1, "r2"), (2, "r3")] {
        cluster.add_node(name).await;
        // The second request goes through a follower, which must forward it.
        let id = add_member(cluster.at(newcomer - 1), &cluster.nodes[newcomer], Role::Voter).await;
        cluster.nodes[newcomer].start().await;
        cluster.wait_until_serving().await;
        wait_for_voter_count(cluster.at(newcomer), newcomer + 1).await;
        let status = cluster.at(newcomer).status().borrow().clone();
        assert_eq!(status.member_id, id);
        assert_eq!(status.member(id).unwrap().member.name, name);
        write(cluster.at(newcomer), name, "v").await;
    }
    cluster.nodes[0].stop().await;
    for key in ["old", "r2", "r3"] {
        assert_eq!(read(cluster.at(2), key).await.as_deref(), Some("v"));
    }
    write(cluster.at(1), "after", "v").await;
    // Restart a member that joined later.
    cluster.nodes[2].stop().await;
    cluster.nodes[0].start().await;
    cluster.nodes[2].start().await;
    cluster.wait_until_serving().await;
    assert_eq!(read(cluster.at(2), "after").await.as_deref(), Some("v"));
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_member_slot_can_be_claimed_only_once() {
    let mut cluster = Cluster::start(3, default_options).await;
    cluster.add_node("r4").await;
    add_member(cluster.at(0), &cluster.nodes[3], Role::Voter).await;
    cluster.nodes[3].start().await;
    wait_for_voter_count(cluster.at(3), 4).await;
    cluster.nodes[3].stop().await;
    // An empty directory cannot claim the slot again, under the same name or another. The error advises removing the
    // member.
    for name in ["r4", "r5"] {
        cluster.nodes[3].remove_data_dir();
        cluster.nodes[3].options.node_name = name.into();
        cluster.nodes[3].options.initial.last_mut().unwrap().name = name.into();
        let error = cluster.nodes[3].try_start().await.unwrap_err();
        // "emove" matches both "Remove" and "remove".
        assert!(matches!(&error, StartError::Rejected(why) if why.contains("emove")), "{name}: {error}");
    }
    cluster.nodes[3].remove_data_dir();
    // After the member is removed and added again, an empty directory can join.
    let status = cluster.at(0).status().borrow().clone();
    let id = status.members.iter().find(|member| member.member.name == "r4").unwrap().id;
    cluster.at(1).change_members(MemberChange::Remove { id }, TIMEOUT).await.unwrap();
    let again = add_member(cluster.at(0), &cluster.nodes[3], Role::Voter).await;
    assert_ne!(again, id);
    cluster.nodes[3].start().await;
    wait_for_voter_count(cluster.at(3), 4).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_learner_becomes_a_voter_only_when_promoted() {
    let mut cluster = Cluster::start(3, default_options).await;
    cluster.add_node("r4").await;
    let id = add_member(cluster.at(1), &cluster.nodes[3], Role::Learner).await;
    let promote = MemberChange::Promote { id };
    // The learner has not started, so it is not in sync with the leader.
    let early = cluster.at(0).change_members(promote.clone(), TIMEOUT).await;
    assert_eq!(early, Err(ChangeError::Rejected(ChangeRejection::NotInSync)));
    cluster.nodes[3].start().await;
    cluster.wait_until_serving().await;
    write(cluster.at(0), "k", "v").await;
    wait_for_same_state(&cluster).await;
    // An update of the peer address does not promote the learner.
    let peer_addr = cluster.nodes[3].options.peer_addr.clone();
    cluster.at(0).change_members(MemberChange::Update { id, peer_addr }, TIMEOUT).await.unwrap();
    assert!(cluster.at(3).status().borrow().is_learner());
    // The learner may not have acknowledged that update yet.
    let promoted = async {
        loop {
            match cluster.at(3).change_members(promote.clone(), TIMEOUT).await {
                Err(ChangeError::Rejected(ChangeRejection::NotInSync)) => tokio::task::yield_now().await,
                outcome => break outcome,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, promoted).await.unwrap().unwrap();
    wait_for_voter_count(cluster.at(0), 4).await;
    let again = cluster.at(2).change_members(promote, TIMEOUT).await;
    assert_eq!(again, Err(ChangeError::Rejected(ChangeRejection::NotLearner)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_removed_leader_transfers_leadership_and_stops() {
    let mut cluster = Cluster::start(3, default_options).await;
    let leader = cluster.leader().await;
    let id = cluster.at(leader).status().borrow().member_id;
    cluster.at(leader).change_members(MemberChange::Remove { id }, TIMEOUT).await.unwrap();
    let removed_leader = cluster.at(leader).clone();
    let other = (leader + 1) % 3;
    wait_for_voter_count(cluster.at(other), 2).await;
    write(cluster.at(other), "k", "v").await;
    let ended = wait_for(&removed_leader, |status| status.failed.is_some()).await;
    assert!(ended.failed.unwrap().contains("removed"));
    // The removed member cannot start from its directory again.
    cluster.nodes[leader].stop().await;
    let error = cluster.nodes[leader].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Rejected(why) if why.contains("removed")), "{error}");
    let again = cluster.at(other).change_members(MemberChange::Remove { id }, TIMEOUT).await;
    assert_eq!(again, Err(ChangeError::Rejected(ChangeRejection::NotFound)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_dead_member_can_be_replaced_but_a_removal_that_loses_quorum_is_rejected() {
    let mut cluster = Cluster::start(3, default_options).await;
    write(cluster.at(0), "k", "v").await;
    let dead = (cluster.leader().await + 1) % 3;
    let (alive, other) = ((dead + 1) % 3, (dead + 2) % 3);
    let ids: Vec<u64> = (0..3).map(|i| cluster.at(i).status().borrow().member_id).collect();
    cluster.nodes[dead].stop().await;
    // Removing one of the two live members would lose the quorum.
    let change = MemberChange::Remove { id: ids[other] };
    let rejected = cluster.at(alive).change_members(change, TIMEOUT).await;
    assert_eq!(rejected, Err(ChangeError::Rejected(ChangeRejection::LosesMajority)));
    cluster.at(alive).change_members(MemberChange::Remove { id: ids[dead] }, TIMEOUT).await.unwrap();
    cluster.add_node("r4").await;
    add_member(cluster.at(other), &cluster.nodes[3], Role::Voter).await;
    cluster.nodes[3].start().await;
    wait_for_voter_count(cluster.at(3), 3).await;
    assert_eq!(read(cluster.at(3), "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_lagging_peer_does_not_evict_a_new_member() {
    let mut cluster = Cluster::start(5, default_options).await;
    let (replaced, lagging, new) = (3, 4, 5);
    let id = cluster.at(replaced).status().borrow().member_id;
    // Replace a member while `lagging` is down, so that `lagging` keeps the old membership.
    cluster.nodes[replaced].stop().await;
    cluster.nodes[lagging].stop().await;
    write(cluster.at(0), "k", "v").await; // Waits for an election, in case one of the two was the leader.
    cluster.at(0).change_members(MemberChange::Remove { id }, TIMEOUT).await.unwrap();
    // The new member takes over the name "r4". It needs its own directory, and must not list its predecessor as a peer.
    let options = &mut cluster.add_node("r4").await.options;
    options.data_dir.set_extension("new");
    options.initial.remove(replaced);
    add_member(cluster.at(0), &cluster.nodes[new], Role::Voter).await;
    cluster.nodes[new].start().await;
    wait_for_voter_count(cluster.at(new), 5).await;
    cluster.stop().await;

    // Only the lagging peer is up, and it does not know the new member. The new member must still start.
    cluster.nodes[lagging].start().await;
    wait_for_voter_count(cluster.at(lagging), 5).await;
    cluster.nodes[new].start().await;
    // The new member also starts if the lagging peer is the only peer in its configuration.
    cluster.nodes[new].stop().await;
    cluster.nodes[new].options.initial.drain(..3); // Removes r1, r2 and r3.
    cluster.nodes[new].start().await;
    cluster.stop().await;
}
