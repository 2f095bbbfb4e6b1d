//! Members come and go while the cluster works.

use meta_raft::{ChangeError, ChangeRejection, MemberChange, StartError};

use crate::common::*;

/// Makes a place for a newcomer through replica `via`: its id.
async fn add(cluster: &Cluster, via: usize, newcomer: usize, learner: bool) -> u64 {
    let id = seams().rng.next_u64() >> 1;
    let peer_addr = cluster.nodes[newcomer].options.peer_addr.clone();
    let change = MemberChange::Add { id, peer_addr, learner };
    cluster.at(via).change_members(change, SOON).await.expect("it is added");
    id
}

/// Waits until a replica of the cluster sees so many voters.
async fn voters(cluster: &Cluster, via: usize, count: usize) {
    wait_for(cluster.at(via), |status| status.members.iter().filter(|member| member.voter).count() == count)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_grows_to_three_and_outlives_the_first() {
    let mut cluster = Cluster::start(1, tiny).await;
    // Enough that a newcomer needs a checkpoint.
    crate::catch_up::write_until_purged(&cluster, 0, 20).await;
    write(cluster.at(0), "old", "v").await;
    for (newcomer, name) in [(1, "r2"), (2, "r3")] {
        cluster.newcomer(name).await;
        // Asked for through one that does not lead, where there is one.
        let id = add(&cluster, newcomer - 1, newcomer, false).await;
        cluster.nodes[newcomer].start().await;
        cluster.serving().await;
        voters(&cluster, newcomer, newcomer + 1).await;
        let status = cluster.at(newcomer).status().borrow().clone();
        assert_eq!((status.member_id, status.member(id).unwrap().member.name.as_str()), (id, name));
        write(cluster.at(newcomer), name, "v").await;
    }
    cluster.nodes[0].stop().await;
    for key in ["old", "r2", "r3"] {
        assert_eq!(read(cluster.at(2), key).await.as_deref(), Some("v"));
    }
    write(cluster.at(1), "after", "v").await;
    // A second restart of one that joined.
    cluster.nodes[2].stop().await;
    cluster.nodes[0].start().await;
    cluster.nodes[2].start().await;
    cluster.serving().await;
    assert_eq!(read(cluster.at(2), "after").await.as_deref(), Some("v"));
    same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_place_is_taken_by_one_directory_once() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    cluster.newcomer("r4").await;
    add(&cluster, 0, 3, false).await;
    cluster.nodes[3].start().await;
    voters(&cluster, 3, 4).await;
    cluster.nodes[3].stop().await;
    for name in ["r4", "r5"] {
        cluster.nodes[3].lose("");
        cluster.nodes[3].options.node_name = name.into();
        cluster.nodes[3].options.initial.last_mut().unwrap().name = name.into();
        let error = cluster.nodes[3].try_start().await.unwrap_err();
        assert!(matches!(&error, StartError::Refused(why) if why.contains("emove")), "{name}: {error}");
    }
    cluster.nodes[3].lose("");
    // Removed and added again, the empty directory is welcome.
    let id = wait_for(cluster.at(0), |_| true).await;
    let id = id.members.iter().find(|member| member.member.name == "r4").unwrap().id;
    cluster.at(1).change_members(MemberChange::Remove { id }, SOON).await.unwrap();
    let again = add(&cluster, 0, 3, false).await;
    assert_ne!(again, id);
    cluster.nodes[3].start().await;
    voters(&cluster, 3, 4).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_learner_stays_one_until_it_is_promoted() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    cluster.newcomer("r4").await;
    let id = add(&cluster, 1, 3, true).await;
    let promote = MemberChange::Promote { id };
    let early = cluster.at(0).change_members(promote.clone(), SOON).await;
    assert_eq!(early, Err(ChangeError::Refused(ChangeRejection::NotInSync)));
    cluster.nodes[3].start().await;
    cluster.serving().await;
    write(cluster.at(0), "k", "v").await;
    same_state(&cluster).await;
    // To note the address that it has promotes nobody.
    let peer_addr = cluster.nodes[3].options.peer_addr.clone();
    cluster.at(0).change_members(MemberChange::Update { id, peer_addr }, SOON).await.unwrap();
    assert!(cluster.at(3).status().borrow().is_learner());
    // The learner may not have acknowledged that update yet.
    let promoted = async {
        loop {
            match cluster.at(3).change_members(promote.clone(), SOON).await {
                Err(ChangeError::Refused(ChangeRejection::NotInSync)) => tokio::task::yield_now().await,
                outcome => break outcome,
            }
        }
    };
    tokio::time::timeout(SOON, promoted).await.unwrap().unwrap();
    voters(&cluster, 0, 4).await;
    let again = cluster.at(2).change_members(promote, SOON).await;
    assert_eq!(again, Err(ChangeError::Refused(ChangeRejection::NotLearner)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_that_is_removed_hands_over_and_ends() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    let leader = cluster.leader().await;
    let id = cluster.at(leader).status().borrow().member_id;
    cluster.at(leader).change_members(MemberChange::Remove { id }, SOON).await.unwrap();
    let gone = cluster.at(leader).clone();
    let other = (leader + 1) % 3;
    voters(&cluster, other, 2).await;
    write(cluster.at(other), "k", "v").await;
    let ended = wait_for(&gone, |status| status.failed.is_some()).await;
    assert!(ended.failed.unwrap().contains("removed"));
    // Its directory is good for nothing any more.
    cluster.nodes[leader].stop().await;
    let error = cluster.nodes[leader].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Refused(why) if why.contains("removed")), "{error}");
    let again = cluster.at(other).change_members(MemberChange::Remove { id }, SOON).await;
    assert_eq!(again, Err(ChangeError::Refused(ChangeRejection::NotFound)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_dead_member_is_replaced_and_the_last_majority_is_not_given_away() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    write(cluster.at(0), "k", "v").await;
    let dead = (cluster.leader().await + 1) % 3;
    let (alive, other) = ((dead + 1) % 3, (dead + 2) % 3);
    let ids: Vec<u64> = (0..3).map(|i| cluster.at(i).status().borrow().member_id).collect();
    cluster.nodes[dead].stop().await;
    // One of the two that are left cannot go, once the leader has noticed.
    let change = MemberChange::Remove { id: ids[other] };
    let refused = cluster.at(alive).change_members(change, SOON).await;
    assert_eq!(refused, Err(ChangeError::Refused(ChangeRejection::LosesMajority)));
    cluster.at(alive).change_members(MemberChange::Remove { id: ids[dead] }, SOON).await.unwrap();
    cluster.newcomer("r4").await;
    add(&cluster, other, 3, false).await;
    cluster.nodes[3].start().await;
    voters(&cluster, 3, 3).await;
    assert_eq!(read(cluster.at(3), "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_lagging_peer_does_not_evict_a_new_member() {
    let mut cluster = Cluster::start(5, |_| {}).await;
    let (replaced, lagging, new) = (3, 4, 5);
    let id = cluster.at(replaced).status().borrow().member_id;
    cluster.nodes[replaced].stop().await;
    cluster.nodes[lagging].stop().await;
    write(cluster.at(0), "k", "v").await;
    cluster.at(0).change_members(MemberChange::Remove { id }, SOON).await.unwrap();
    let options = &mut cluster.newcomer("r4").await.options;
    options.data_dir.set_extension("new");
    options.initial.remove(replaced);
    add(&cluster, 0, new, false).await;
    cluster.nodes[new].start().await;
    voters(&cluster, new, 5).await;
    cluster.stop().await;

    cluster.nodes[lagging].start().await;
    voters(&cluster, lagging, 5).await;
    cluster.nodes[new].start().await;
    // The same holds if the lagging peer is the only one in its configuration.
    cluster.nodes[new].stop().await;
    cluster.nodes[new].options.initial.drain(..3);
    cluster.nodes[new].start().await;
    cluster.stop().await;
}
