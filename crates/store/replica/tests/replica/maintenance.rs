//! Tests behavior that etcd's maintenance scripts rely on: hashes that survive a compaction, and `alarm disarm`.

use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::alarm_request::AlarmAction::{self, Deactivate, Get};
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use server_runtime::ByteSize;
use tonic::{Code, Status};

use crate::http::http;
use crate::rig::{SingleReplica, within};

/// The revision with which `HashKV` hashes the current state.
const CURRENT_REVISION: i64 = 0;
/// The member id in a request that lists the alarms.
const ANY_MEMBER: u64 = 0;

async fn hash(single: &SingleReplica, revision: i64) -> u32 {
    let mut maintenance = MaintenanceClient::new(single.channel().await);
    maintenance.hash_kv(pb::HashKvRequest { revision }).await.unwrap().into_inner().hash
}

async fn delete(single: &mut SingleReplica, key: &'static str) {
    single.kv.delete_range(pb::DeleteRangeRequest { key: key.into(), ..Default::default() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compactions_and_restarts_do_not_change_the_hash_of_a_revision() {
    let mut single = SingleReplica::start().await;
    single.put("kept", "1").await;
    single.put("k", "1").await;
    let first = single.put("k", "2").await;
    delete(&mut single, "k").await;
    let last = single.put("k", "2").await;
    let mut hashes = Vec::new();
    for revision in first..=last {
        let hash = hash(&single, revision).await;
        // Each revision has a different hash.
        assert!(hashes.iter().all(|(_, other)| *other != hash), "revision {revision}: {hashes:?}");
        hashes.push((revision, hash));
    }
    for compacted in first..=last {
        single.kv.compact(pb::CompactionRequest { revision: compacted, physical: true }).await.unwrap();
        for (revision, before) in hashes.iter().filter(|(revision, _)| *revision >= compacted) {
            assert_eq!(
                hash(&single, *revision).await,
                *before,
                "revision {revision}, compacted at {compacted}"
            );
        }
    }
    let single = single.restart().await;
    assert_eq!(hashes.last(), Some(&(last, hash(&single, CURRENT_REVISION).await)));
}

/// Sends a request about a NOSPACE alarm, and returns the members in the response.
async fn alarm(single: &SingleReplica, action: AlarmAction, member_id: u64) -> Result<Vec<u64>, Status> {
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: pb::AlarmType::Nospace.into() };
    let response = MaintenanceClient::new(single.channel().await).alarm(request).await?;
    Ok(response.into_inner().alarms.iter().map(|alarm| alarm.member_id).collect())
}

/// Returns whether the alarm is listed, after checking that `/health` agrees.
async fn is_alarmed(single: &SingleReplica) -> bool {
    let listed = !alarm(single, Get, ANY_MEMBER).await.unwrap().is_empty();
    let health = http(single.replica.client_addr(), "/health").await.body;
    assert_eq!(health.contains("NOSPACE"), listed, "{health}");
    listed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disarmed_quota_alarm_still_rejects_writes_and_is_raised_again() {
    let mut single = SingleReplica::start_with(|options| {
        options.quota = ByteSize(1000);
        options.allow_disarm = true;
    })
    .await;
    let large = "x".repeat(2000);
    // The quota is checked before a write, so this put succeeds and leaves the store over its quota.
    single.put("large", &large).await;
    let own_id = alarm(&single, Get, ANY_MEMBER).await.unwrap()[0];
    let unknown_id = 7;
    assert_eq!(alarm(&single, Deactivate, unknown_id).await.unwrap_err().code(), Code::FailedPrecondition);
    assert!(is_alarmed(&single).await, "an unknown member id disarms nothing");

    assert_eq!(alarm(&single, Deactivate, own_id).await.unwrap(), [own_id]);
    assert!(!is_alarmed(&single).await);
    let rejected = single.kv.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await;
    assert_eq!(rejected.unwrap_err().code(), Code::ResourceExhausted);
    assert!(is_alarmed(&single).await, "a rejected write raises the alarm again");

    // A client with several endpoints may list the alarm on one member and disarm it on another, so any member's id
    // must be accepted.
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:0".into()], is_learner: true };
    let added = ClusterClient::new(single.channel().await).member_add(add).await.unwrap();
    let other = added.into_inner().member.unwrap().id;
    // Retry, because the id is rejected until the new member appears in the replica's status.
    let disarmed = async {
        while alarm(&single, Deactivate, other).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    within("a disarm with another member's id", disarmed).await;
    assert!(!is_alarmed(&single).await);

    delete(&mut single, "large").await;
    single.put("large", &large).await;
    assert!(is_alarmed(&single).await, "the alarm returns when the quota is exceeded again");
}
