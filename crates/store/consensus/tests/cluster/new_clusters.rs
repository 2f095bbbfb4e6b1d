//! Tests disaster recovery: restoring a cluster from a snapshot, and `force_new_cluster` on the last surviving member.

use std::time::Duration;

use consensus::{InitialMember, MemberChange, REVISION_BUMP, Restore, Staging};
use kv_types::{Command, Op, Txn};

use crate::common::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restoring_a_snapshot_on_one_replica_bootstraps_a_cluster_of_three() {
    let mut old = Cluster::start(1, default_options).await;
    for i in 0..300 {
        write(old.at(0), &format!("k{i}"), "v").await;
    }
    // `frozen` is a point-in-time copy of the state, and stands in for a snapshot file.
    let (mut frozen, revision) = {
        let core = old.at(0).core();
        let core = core.read();
        (core.freeze(), core.revision())
    };
    old.stop().await;

    // Restore the snapshot into the first replica's directory only.
    let mut cluster = Cluster::prepare(3, default_options).await;
    let initial: Vec<InitialMember> = cluster.nodes[0].options.initial.clone();
    let options = &cluster.nodes[0].options;
    let restore = Restore {
        data_dir: options.data_dir.clone(),
        cluster_name: options.cluster_name.clone(),
        me: initial[0].clone(),
        client_addr: options.client_addr.clone(),
        others: initial[1..].to_vec(),
        revision_bump: REVISION_BUMP,
    };
    // Export the snapshot in chunks of an arbitrary size.
    let chunk_bytes = 9_999;
    let chunks = std::iter::repeat_with(|| frozen.step(chunk_bytes));
    let records = chunks.take_while(|chunk| !chunk.is_empty()).flatten();
    let first = Txn { success: vec![Op::put("first", "of the new cluster")], ..Txn::default() };
    let staging = || Staging::new(&restore.data_dir, Default::default());
    let rng = &*cluster.nodes[0].seams.rng;
    // The closure returns the commands that the new cluster applies first. A restore skips `REVISION_BUMP`
    // revisions, and the put adds one more.
    let restored = restore.run_in(staging(), rng, records, |_, _| vec![Command::Txn(first)]).unwrap();
    assert_eq!(restored.revision, revision + REVISION_BUMP + 1);
    let again = restore.run_in(staging(), rng, std::iter::empty(), |_, _| vec![]).unwrap_err();
    assert!(again.to_string().contains("not empty"), "{again}");

    // The other two replicas start empty and get the state from the first.
    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    cluster.wait_until_serving().await;
    wait_for(cluster.at(2), |status| status.members.iter().filter(|member| member.voter).count() == 3).await;
    assert_eq!(cluster.at(0).status().borrow().cluster_id, restored.cluster_id);
    for i in 0..3 {
        assert_eq!(read(cluster.at(i), "k299").await.as_deref(), Some("v"));
        assert_eq!(read(cluster.at(i), "first").await.as_deref(), Some("of the new cluster"));
    }
    let next = write(cluster.at(1), "k", "w").await;
    assert_eq!(next.revision, restored.revision + 1);
    // The restored replica can stop and rejoin like any other member.
    cluster.nodes[0].stop().await;
    write(cluster.at(2), "k", "x").await;
    cluster.nodes[0].start().await;
    cluster.wait_until_serving().await;
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn force_new_cluster_lets_the_last_member_serve_alone_and_add_members() {
    let mut cluster = Cluster::start(3, small_log).await;
    write_until_purged(&cluster, Via(0), PastIndex(20)).await;
    write(cluster.at(0), "k", "v").await;
    wait_for_same_state(&cluster).await;
    let old_id = cluster.at(2).status().borrow().cluster_id;
    cluster.stop().await;
    // Without the option, the last member has no quorum.
    cluster.nodes[2].start().await;
    assert!(try_write(cluster.at(2), "k", Duration::from_secs(1)).await.is_err());
    cluster.nodes[2].stop().await;
    cluster.nodes[2].options.force_new_cluster = true;
    for _ in 0..2 {
        // The second start simulates an operator who left the option set. That must do no harm.
        cluster.nodes[2].start().await;
        assert_eq!(read(cluster.at(2), "k").await.as_deref(), Some("v"));
        write(cluster.at(2), "alone", "v").await;
        cluster.nodes[2].stop().await;
    }
    cluster.nodes[2].start().await;
    let status = wait_for(cluster.at(2), |status| status.serving).await;
    assert_eq!(status.members.len(), 1);
    assert_ne!(status.cluster_id, old_id);

    // A former member can join the new cluster with an empty directory and a new member slot.
    cluster.nodes[0].remove_data_dir();
    let peer_addr = cluster.nodes[0].options.peer_addr.clone();
    let add = MemberChange::Add { id: 7, peer_addr, learner: false };
    cluster.at(2).change_members(add, TIMEOUT).await.unwrap();
    cluster.nodes[0].start().await;
    wait_for(cluster.at(0), |status| status.members.iter().filter(|member| member.voter).count() == 2).await;
    assert_eq!(read(cluster.at(0), "alone").await.as_deref(), Some("v"));
    wait_for_same_state(&cluster).await;
    // The option is still set, but a restart must not drop the new member.
    cluster.nodes[2].stop().await;
    cluster.nodes[2].start().await;
    let again = wait_for(cluster.at(2), |status| status.serving).await;
    assert_eq!(again.members.len(), 2);
    assert_eq!(again.cluster_id, status.cluster_id);
    cluster.stop().await;
}
