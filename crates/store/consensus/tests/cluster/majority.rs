//! Tests `form_by_majority`, which bootstraps a cluster as soon as a majority of its initial members is up.
//!
//! The members that are present at the bootstrap are the *founders*. Each absent member gets a *vacant slot* in the
//! membership, which it claims when it starts.

use std::io;
use std::time::Duration;

use consensus::{BoxFuture, Connection, Listener, MemberChange, Net, RaftStatus, StartError, TcpNet};
use futures_util::future::join_all;

use crate::common::*;

/// Configures replicas that bootstrap by majority. Their ports stay closed until they start.
async fn prepare(members: usize) -> Cluster {
    // A majority waits for the other members for twice the connect timeout.
    let mut cluster =
        Cluster::prepare(members, |options| options.timing.connect = Duration::from_millis(300)).await;
    for node in &mut cluster.nodes {
        node.join.form_by_majority = true;
        node.close_port();
    }
    cluster
}

async fn start(cluster: &mut Cluster, which: &[usize]) {
    let nodes = cluster.nodes.iter_mut().enumerate().filter(|(index, _)| which.contains(index));
    join_all(nodes.map(|(_, node)| node.start())).await;
    cluster.wait_until_serving().await;
}

/// Counts the member slots that no replica has claimed yet.
fn vacant_slots(status: &RaftStatus) -> usize {
    status.members.iter().filter(|listed| listed.member.is_vacant()).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_of_five_form_without_the_first_and_the_others_join_later() {
    let mut cluster = prepare(5).await;
    // List the first member under another spelling of its address (a leading zero in the port). Its slot then has the
    // listed address, and the member must be able to claim the slot although it advertises another one.
    let alias = cluster.nodes[0].options.peer_addr.replace(':', ":0");
    cluster.nodes.iter_mut().for_each(|node| node.options.initial[0].peer_addr = alias.clone());
    start(&mut cluster, &[1, 3, 4]).await;
    write(cluster.at(1), "k", "v").await;
    let status = cluster.at(1).status().borrow().clone();
    assert!(status.members.len() == 5 && status.members.iter().all(|member| member.voter), "{status:?}");
    assert_eq!(vacant_slots(&status), 2);
    // Absent members block neither the raising of the feature level (part of the cluster info) nor membership changes.
    wait_for_cluster_info(cluster.at(1)).await;
    let add = MemberChange::Add { id: 7, peer_addr: "127.0.0.1:1".into(), learner: true };
    cluster.at(1).change_members(add, TIMEOUT).await.unwrap();
    cluster.at(1).change_members(MemberChange::Remove { id: 7 }, TIMEOUT).await.unwrap();

    // The two late members join. Two founders stop, so the quorum depends on the late members.
    start(&mut cluster, &[0, 2]).await;
    cluster.nodes[3].stop().await;
    cluster.nodes[4].stop().await;
    write(cluster.at(0), "after", "v").await;
    assert_eq!(read(cluster.at(2), "k").await.as_deref(), Some("v"));

    // A slot can be claimed only once, so a late member that loses its directory is rejected.
    cluster.nodes[2].stop().await;
    cluster.nodes[2].remove_data_dir();
    let error = cluster.nodes[2].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Rejected(why) if why.contains("re-add")), "{error}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn overlapping_majorities_form_one_cluster() {
    let mut cluster = prepare(3).await;
    cluster.nodes.swap(1, 2); // The start order is now r1, r3, r2.
    let (r1, r2) = (0, 2);
    // r1 and r2 reach r3 but not each other, so both propose a cluster at the same time.
    for (from, to) in [(r1, r2), (r2, r1)] {
        let blocked = cluster.nodes[to].options.peer_addr.clone();
        cluster.nodes[from].seams.net = std::sync::Arc::new(UnresolvableNet(blocked));
    }
    join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    let ids = [0, 1, 2].map(|index| cluster.at(index).status().borrow().cluster_id);
    assert!(ids[0] == ids[1] && ids[1] == ids[2], "{ids:?}");
    cluster.stop().await;
}

/// A network on which one address does not resolve.
struct UnresolvableNet(String);

impl Net for UnresolvableNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        TcpNet.bind(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        if addr == self.0 {
            Box::pin(std::future::ready(Err(io::Error::other("failed to lookup address information"))))
        } else {
            TcpNet.connect(addr)
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_stops_if_its_peers_have_bootstrapped_a_second_cluster() {
    let mut cluster = prepare(3).await;
    start(&mut cluster, &[0, 1]).await;
    write(cluster.at(0), "k", "first").await;
    wait_for_same_state(&cluster).await;
    let first = cluster.at(0).status().borrow().clone();
    cluster.stop().await;
    // Replica 0 loses its directory and bootstraps a second cluster with replica 2.
    cluster.nodes[0].remove_data_dir();
    start(&mut cluster, &[0, 2]).await;
    let second = cluster.at(0).status().borrow().clone();
    assert!(second.cluster_id != first.cluster_id && second.member(first.member_id).is_none());

    // Replica 1 still belongs to the first cluster, so it stops. It can join once its directory is empty.
    cluster.nodes[1].start().await;
    let stopped = wait_for(cluster.at(1), |status| status.failed.is_some()).await;
    assert!(stopped.failed.as_ref().unwrap().contains("cluster ID mismatch"), "{stopped:?}");
    write(cluster.at(2), "k", "second").await;
    cluster.nodes[1].stop().await;
    cluster.nodes[1].remove_data_dir();
    start(&mut cluster, &[1]).await;
    assert_eq!(read(cluster.at(1), "k").await.as_deref(), Some("second"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_and_without_form_by_majority_form_one_cluster() {
    // Each row gives `form_by_majority` for the three members of one cluster.
    let formed = [[false, true, true], [false, true, false]].map(|by_majority| async move {
        let mut cluster = prepare(3).await;
        cluster.nodes.iter_mut().zip(by_majority).for_each(|(node, on)| node.join.form_by_majority = on);
        start(&mut cluster, &[0, 1, 2]).await;
        write(cluster.at(0), "k", "v").await;
        wait_for_same_state(&cluster).await;
        cluster.stop().await;
    });
    join_all(formed).await;
}

/// The feature level (the cluster's protocol version) rises only to what the members support. Each founder reports its
/// level during the bootstrap, and the leader uses that report if the founder is down, even without `form_by_majority`.
#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_is_down_does_not_hold_back_the_feature_level() {
    let mut cluster = Cluster::prepare(3, default_options).await;
    let (survivors, lost) = cluster.nodes.split_at_mut(2);
    // The third founder stops before the first election has ended.
    let leaves = async {
        lost[0].start().await;
        lost[0].stop().await;
    };
    tokio::join!(join_all(survivors.iter_mut().map(Node::start)), leaves);
    wait_for_cluster_info(cluster.at(0)).await; // Waits for the current feature level.
    cluster.stop().await;
}
