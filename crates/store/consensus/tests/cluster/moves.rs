//! Tests changing a member's peer address while the cluster runs.

use std::time::Duration;

use consensus::{MemberChange, Net, RaftOptions, TcpNet, Timing};

use crate::common::*;

/// Each member periodically publishes its own addresses, which could revert an update. This covers three such periods.
const REVERT_WINDOW: Duration = Duration::from_millis(600);

/// Election timeouts long enough that a loaded machine causes no election, which would hide a stale address.
fn long_election_timeouts(options: &mut RaftOptions) {
    options.timing = Timing { heartbeat: fast_timing().heartbeat, ..Timing::default() };
}

/// An address on which no process listens.
async fn free_address() -> String {
    let port = TcpNet.bind(&format!("{}:0", testkit::own_address())).await.unwrap();
    port.local_addr().unwrap().to_string()
}

async fn update_address(cluster: &Cluster, via: usize, id: u64, peer_addr: &str) {
    let change = MemberChange::Update { id, peer_addr: peer_addr.into() };
    cluster.at(via).change_members(change, TIMEOUT).await.expect("the update commits");
}

fn id_of(cluster: &Cluster, node: usize) -> u64 {
    cluster.at(node).status().borrow().member_id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_leader_sends_log_and_checkpoint_to_the_new_address() {
    let mut cluster = Cluster::start(3, |options| {
        long_election_timeouts(options);
        small_log(options);
    })
    .await;
    let leader = cluster.leader().await;
    wait_for_cluster_info(cluster.at(leader)).await;
    let moved = (leader + 1) % 3;
    let address = free_address().await;
    let id = id_of(&cluster, moved);
    cluster.nodes[moved].stop().await;
    update_address(&cluster, leader, id, &address).await;
    // Purge entries that the stopped member lacks, so that it needs a checkpoint.
    let last_log = cluster.at(leader).status().borrow().last_log;
    write_until_purged(&cluster, Via(leader), PastIndex(last_log)).await;

    cluster.nodes[moved].options.peer_addr = address;
    cluster.nodes[moved].start().await;
    write(cluster.at(leader), "k", "v").await;
    assert_eq!(read(cluster.at(moved), "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

/// The order that etcd documents: update first, restart afterwards. With two voters the update needs an acknowledgement
/// from the member that still listens on its old address.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_running_member_does_not_revert_an_update_of_its_address() {
    let mut cluster = Cluster::start(2, long_election_timeouts).await;
    let leader = cluster.leader().await;
    wait_for_cluster_info(cluster.at(leader)).await;
    let moved = (leader + 1) % 2;
    let address = free_address().await;
    let id = id_of(&cluster, moved);
    update_address(&cluster, leader, id, &address).await;
    let listed_address = |status: &consensus::RaftStatus| status.member(id).unwrap().member.peer_addr.clone();
    wait_for(cluster.at(moved), |status| listed_address(status) == address).await;
    let mut status = cluster.at(leader).status();
    let reverted = status.wait_for(|status| listed_address(status) != address);
    assert!(tokio::time::timeout(REVERT_WINDOW, reverted).await.is_err());

    cluster.nodes[moved].stop().await;
    cluster.nodes[moved].options.peer_addr = address;
    cluster.nodes[moved].start().await;
    write(cluster.at(moved), "k", "v").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_member_that_starts_during_an_update_does_not_revert_it() {
    let mut cluster = Cluster::start(3, long_election_timeouts).await;
    let leader = cluster.leader().await;
    wait_for_cluster_info(cluster.at(leader)).await;
    wait_for_same_state(&cluster).await;
    let (moved, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let address = free_address().await;
    let id = id_of(&cluster, moved);
    let leader_handle = cluster.at(leader).clone();
    let listed_address = |status: &consensus::RaftStatus| status.member(id).unwrap().member.peer_addr.clone();
    cluster.nodes[moved].stop().await;
    // The moved member misses this write, so it must catch up before it serves. It thereby receives the update before it
    // can publish its old address.
    write(&leader_handle, "missed", "v").await;
    cluster.nodes[other].stop().await;
    // The moved member must not win an election: the others could not forward writes to its new address.
    cluster.nodes[moved].options.timing.election_min = TIMEOUT;
    cluster.nodes[moved].options.timing.election_max = TIMEOUT * 2;
    // The update cannot commit until the member is back, still at its old address.
    let updated =
        leader_handle.change_members(MemberChange::Update { id, peer_addr: address.clone() }, TIMEOUT);
    let restarted = async {
        wait_for(&leader_handle, |status| listed_address(status) == address).await;
        cluster.nodes[moved].start().await;
    };
    let (update_result, ()) = tokio::join!(updated, restarted);
    update_result.expect("the update commits");
    cluster.nodes[other].start().await;
    write(&leader_handle, "k", "v").await;

    let mut status = leader_handle.status();
    let reverted = status.wait_for(|status| listed_address(status) != address);
    assert!(tokio::time::timeout(REVERT_WINDOW, reverted).await.is_err());
    cluster.stop().await;
}
