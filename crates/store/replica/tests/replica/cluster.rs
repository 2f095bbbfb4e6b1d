//! Tests cluster behavior through etcd's API: linearizable reads, leader failure and transfer, status, alarms,
//! membership changes and snapshots.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;

use etcd_api::snapshot::Reader;
use tonic::Code;

use crate::rig::{
    SINGLE_KEY, SingleReplica, ThreeReplicas, WatchStream, assert_rejected, get, put, range, within,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledged_write_is_immediately_readable_on_another_replica() {
    let three = ThreeReplicas::start().await;
    let mut clients = [three.kv(0).await, three.kv(1).await, three.kv(2).await];
    for i in 0..1_000usize {
        let value = i.to_string();
        let revision = put(&mut clients[i % 3], "counter", &value).await;
        let read = get(&mut clients[(i + 1) % 3], "counter").await;
        assert_eq!(read.kvs[0].value, value, "read on another replica after write {i}");
        assert!(read.header.unwrap().revision >= revision);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_misses_no_event_when_the_leader_crashes() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let (watch_follower, write_follower) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut watch_stream = WatchStream::open(three.channel(watch_follower).await).await;
    watch_stream.watch("k", SINGLE_KEY).await;
    let mut writer = three.kv(write_follower).await;
    for i in 0..20 {
        put(&mut writer, "k", &i.to_string()).await;
    }
    three.kill(leader).await;
    for i in 20..40 {
        put(&mut writer, "k", &i.to_string()).await;
    }
    let mut values = Vec::new();
    while values.len() < 40 {
        let events = watch_stream.next().await.events;
        values.extend(events.into_iter().map(|event| event.kv.unwrap().value));
    }
    let expected: Vec<_> = (0..40).map(|i| bytes::Bytes::from(i.to_string())).collect();
    assert_eq!(values, expected, "every write must arrive once and in order");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_transfers_leadership_on_shutdown_and_writes_on_a_follower_succeed() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let other = (leader + 1) % 3;
    let term = three.replica(other).status().borrow().term;
    let mut writer = three.kv(other).await;
    let stopping = tokio::spawn(three.replicas[leader].take().unwrap().shutdown());
    for i in 0..200 {
        put(&mut writer, "k", &i.to_string()).await;
    }
    within("the shutdown", stopping).await.unwrap();
    let status = three.replica(other).status().borrow().clone();
    assert_eq!(status.term, term + 1, "the transfer must take exactly one election");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_status_are_the_same_from_every_replica() {
    let three = ThreeReplicas::start().await;
    let mut views = Vec::new();
    for i in 0..3 {
        let channel = three.channel(i).await;
        let request = pb::MemberListRequest { linearizable: true };
        let list = ClusterClient::new(channel.clone()).member_list(request).await.unwrap().into_inner();
        assert_eq!(list.members.len(), 3);
        for member in &list.members {
            let options = three.options.iter().find(|o| o.node_name == member.name).unwrap();
            assert_eq!(member.peer_ur_ls, [format!("http://{}", options.listen_peer)]);
            assert_eq!(member.client_ur_ls, [format!("http://{}", options.listen_client)]);
            assert!(!member.is_learner);
        }
        let status = MaintenanceClient::new(channel).status(pb::StatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.version.as_str(), "3.7.0");
        assert_eq!(status.errors.len(), 0);
        assert!(status.raft_applied_index > 0 && status.raft_index >= status.raft_applied_index);
        assert_ne!(status.leader, 0, "replica {i} knows no leader");
        views.push((status.leader, status.raft_term, status.header.unwrap().cluster_id));
    }
    assert!(views.iter().all(|view| *view == views[0]), "leader, term or cluster id differ: {views:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_leader_transfers_leadership_to_the_given_member() {
    let three = ThreeReplicas::start().await;
    let leader = three.leader();
    let other = (leader + 1) % 3;
    let ids: Vec<u64> = (0..3).map(|i| three.replica(i).status().borrow().member_id).collect();
    let mut maintenance = MaintenanceClient::new(three.channel(leader).await);
    let move_to = |target_id| pb::MoveLeaderRequest { target_id };
    let unknown_member = 9;
    assert_rejected(
        maintenance.move_leader(move_to(unknown_member)).await,
        Code::FailedPrecondition,
        "etcdserver: bad leader transferee",
    );
    within("the leadership transfer", maintenance.move_leader(move_to(ids[other]))).await.unwrap();
    assert!(three.replica(other).status().borrow().leader == Some(ids[other]) || three.leader() == other);
    // The client is still connected to the old leader.
    assert_rejected(
        maintenance.move_leader(move_to(ids[other])).await,
        Code::FailedPrecondition,
        "etcdserver: not leader",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_transfer_to_the_leader_itself_succeeds_and_writes_continue() {
    let mut single = SingleReplica::start().await;
    let mut maintenance = MaintenanceClient::new(single.channel().await);
    let target_id = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().leader;
    within("the leadership transfer", maintenance.move_leader(pb::MoveLeaderRequest { target_id }))
        .await
        .unwrap();
    let revision = within("a put", single.put("a", "1")).await;
    assert_eq!(revision, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alarm_applies_to_every_replica_until_it_is_disarmed() {
    use pb::alarm_request::AlarmAction;
    let three = ThreeReplicas::start().await;
    let member_id = three.replica(0).status().borrow().member_id;
    let alarm = |action: AlarmAction, member_id, kind: pb::AlarmType| pb::AlarmRequest {
        action: action.into(),
        member_id,
        alarm: kind.into(),
    };
    let mut maintenance = MaintenanceClient::new(three.channel(1).await);
    let mut kv = three.kv(2).await;
    put(&mut kv, "k", "v").await;
    // NOSPACE rejects writes but not reads. Disarming it with the wrong member id fails and names the right one.
    maintenance.alarm(alarm(AlarmAction::Activate, member_id, pb::AlarmType::Nospace)).await.unwrap();
    // Each linearizable `get` also makes the replica behind `kv` apply the alarm change before the next put.
    get(&mut kv, "k").await;
    let write = pb::PutRequest { key: "k".into(), ..Default::default() };
    assert_rejected(
        kv.put(write.clone()).await,
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded",
    );
    let wrong_id = 7;
    let wrong_member = maintenance
        .alarm(alarm(AlarmAction::Deactivate, wrong_id, pb::AlarmType::Nospace))
        .await
        .unwrap_err();
    assert!(
        wrong_member.message().contains(&format!("memberID:{member_id} alarm:NOSPACE")),
        "{wrong_member:?}"
    );
    maintenance.alarm(alarm(AlarmAction::Deactivate, member_id, pb::AlarmType::Nospace)).await.unwrap();
    get(&mut kv, "k").await;
    kv.put(write).await.unwrap();

    // CORRUPT rejects reads too.
    maintenance.alarm(alarm(AlarmAction::Activate, member_id, pb::AlarmType::Corrupt)).await.unwrap();
    let mut other = three.kv(0).await;
    let read = other.range(range("k", SINGLE_KEY)).await;
    assert_rejected(read, Code::DataLoss, "etcdserver: corrupt cluster");
    maintenance.alarm(alarm(AlarmAction::Deactivate, member_id, pb::AlarmType::Corrupt)).await.unwrap();
    get(&mut other, "k").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_can_be_added_updated_and_removed() {
    let three = ThreeReplicas::start().await;
    let mut cluster = ClusterClient::new(three.channel(0).await);
    let urls = vec!["http://127.0.0.1:1".to_owned()];
    let add = pb::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: true };
    let added = within("MemberAdd", cluster.member_add(add.clone())).await.unwrap().into_inner();
    let member = added.member.unwrap();
    assert_eq!(member.name, "", "a member has no name until it starts");
    assert_eq!(member.peer_ur_ls, urls);
    assert!(member.is_learner);
    assert_eq!(added.members.len(), 4);
    assert_rejected(
        cluster.member_add(add).await,
        Code::FailedPrecondition,
        "etcdserver: Peer URLs already exists",
    );
    // The learner never starts, so it cannot be promoted.
    let promote = pb::MemberPromoteRequest { id: member.id };
    let text = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_rejected(cluster.member_promote(promote).await, Code::FailedPrecondition, text);
    let new_urls = vec!["http://127.0.0.1:2".to_owned()];
    let update = pb::MemberUpdateRequest { id: member.id, peer_ur_ls: new_urls.clone() };
    let updated = cluster.member_update(update).await.unwrap().into_inner();
    let learner = updated.members.iter().find(|other| other.id == member.id).unwrap();
    assert_eq!(learner.peer_ur_ls, new_urls);
    assert!(learner.is_learner);
    let without_port = pb::MemberAddRequest { peer_ur_ls: vec!["http://nowhere".into()], is_learner: false };
    assert_rejected(
        cluster.member_add(without_port).await,
        Code::InvalidArgument,
        "etcdserver: given member URLs are invalid",
    );
    let remove = pb::MemberRemoveRequest { id: member.id };
    let removed = cluster.member_remove(remove).await.unwrap().into_inner();
    assert_eq!(removed.members.len(), 3);
    assert_rejected(cluster.member_remove(remove).await, Code::NotFound, "etcdserver: member not found");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_a_point_in_time_copy_and_reports_its_remaining_bytes() {
    let mut single = SingleReplica::start().await;
    for i in 0..50 {
        single.put(&format!("k{i}"), &"v".repeat(20_000)).await;
    }
    let mut maintenance = MaintenanceClient::new(single.channel().await);
    let mut stream = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    // A key that is written after the first message must not be in this snapshot.
    let mut file = stream.message().await.unwrap().unwrap().blob.to_vec();
    single.put("later", "v").await;
    let mut messages = 1;
    let mut remaining = u64::MAX;
    while let Some(message) = within("a message", stream.message()).await.unwrap() {
        assert!(message.remaining_bytes < remaining);
        remaining = message.remaining_bytes;
        file.extend_from_slice(&message.blob);
        messages += 1;
    }
    assert!(messages > 3 && remaining == 0);
    // etcdctl expects whole 512-byte blocks followed by a 32-byte checksum.
    assert_eq!(file.len() % 512, 32, "etcdctl discards a snapshot of any other length");
    let mut reader = Reader::open(&file[..], file.len() as u64).unwrap();
    let mut records = Vec::new();
    while let Some(record) = reader.record().unwrap() {
        records.push(record);
    }
    let summary = reader.finish().unwrap();
    // The initial revision 1 plus the 50 puts, without "later".
    assert_eq!(summary.revision, 51);
    assert_eq!(summary.keys, 50);
    assert_eq!(summary.cluster_name.as_str(), "metastore");
    let core = state_machine::Core::import(records.into_iter()).unwrap();
    assert_eq!(core.revision(), 51);
    assert_eq!(core.key_count(), 50);
}
