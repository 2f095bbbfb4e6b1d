//! What etcd's maintenance scripts rely on: hashes that survive a compaction, and `alarm disarm`.

use std::time::Duration;

use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::etcdserverpb::alarm_request::AlarmAction::{self, Deactivate, Get};
use meta_api::pb::etcdserverpb::cluster_client::ClusterClient;
use meta_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::{Code, Status};

use crate::http::http;
use crate::rig::{Lone, within};

async fn hash(lone: &Lone, revision: i64) -> u32 {
    let mut maintenance = MaintenanceClient::new(lone.channel().await);
    maintenance.hash_kv(pb::HashKvRequest { revision }).await.unwrap().into_inner().hash
}

async fn delete(lone: &mut Lone, key: &'static str) {
    lone.kv.delete_range(pb::DeleteRangeRequest { key: key.into(), ..Default::default() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compactions_and_restarts_do_not_change_the_hash_of_a_revision() {
    let mut lone = Lone::start().await;
    lone.put("kept", "1").await;
    lone.put("k", "1").await;
    let first = lone.put("k", "2").await;
    delete(&mut lone, "k").await;
    let last = lone.put("k", "2").await;
    let mut hashes = Vec::new();
    for revision in first..=last {
        let hash = hash(&lone, revision).await;
        assert!(hashes.iter().all(|(_, other)| *other != hash), "revision {revision}: {hashes:?}");
        hashes.push((revision, hash));
    }
    for compacted in first..=last {
        lone.kv.compact(pb::CompactionRequest { revision: compacted, physical: true }).await.unwrap();
        for (revision, before) in hashes.iter().filter(|(revision, _)| *revision >= compacted) {
            assert_eq!(
                hash(&lone, *revision).await,
                *before,
                "revision {revision}, compacted at {compacted}"
            );
        }
    }
    let lone = lone.restart().await;
    assert_eq!(hashes.last(), Some(&(last, hash(&lone, 0).await)));
}

/// Sends a request about a NOSPACE alarm, and returns the members in the response.
async fn alarm(lone: &Lone, action: AlarmAction, member_id: u64) -> Result<Vec<u64>, Status> {
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: pb::AlarmType::Nospace.into() };
    let response = MaintenanceClient::new(lone.channel().await).alarm(request).await?;
    Ok(response.into_inner().alarms.iter().map(|alarm| alarm.member_id).collect())
}

/// Returns whether the alarm is listed, after checking that `/health` agrees.
async fn is_alarmed(lone: &Lone) -> bool {
    let listed = !alarm(lone, Get, 0).await.unwrap().is_empty();
    let (_, health) = http(lone.replica.client_addr(), "/health").await;
    assert_eq!(health.contains("NOSPACE"), listed, "{health}");
    listed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disarmed_quota_alarm_admits_no_write_and_returns() {
    let mut lone = Lone::start_with(|options| (options.quota.0, options.allow_disarm) = (1000, true)).await;
    let large = "x".repeat(2000);
    lone.put("large", &large).await;
    let own = alarm(&lone, Get, 0).await.unwrap()[0];
    assert_eq!(alarm(&lone, Deactivate, 7).await.unwrap_err().code(), Code::FailedPrecondition);
    assert!(is_alarmed(&lone).await, "7 is not a member");

    assert_eq!(alarm(&lone, Deactivate, own).await.unwrap(), [own]);
    assert!(!is_alarmed(&lone).await);
    let rejected = lone.kv.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await;
    assert_eq!(rejected.unwrap_err().code(), Code::ResourceExhausted);
    assert!(is_alarmed(&lone).await, "a rejected write raises the alarm again");

    // A client with several endpoints sends the id of the member that listed the alarm.
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:0".into()], is_learner: true };
    let added = ClusterClient::new(lone.channel().await).member_add(add).await.unwrap();
    let other = added.into_inner().member.unwrap().id;
    let disarmed = async {
        while alarm(&lone, Deactivate, other).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    within("a disarm with another member's id", disarmed).await;
    assert!(!is_alarmed(&lone).await);

    delete(&mut lone, "large").await;
    lone.put("large", &large).await;
    assert!(is_alarmed(&lone).await, "the alarm returns when the quota is exceeded again");
}
