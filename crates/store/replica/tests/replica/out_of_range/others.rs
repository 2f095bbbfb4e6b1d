//! Out-of-range cases for the Lease, Cluster and Maintenance services.
//!
//! Nothing is asserted here. Each case adds its response to a transcript, which the test in `mod.rs` compares with etcd's
//! recorded responses in `testdata/etcd-3.7.3/out-of-range.txt`. The labels of the cases are the keys of that recording.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::{Response, Status};

use super::{Transcript, no_details};

/// Ids of leases that do not exist.
const UNKNOWN_LEASES: [i64; 4] = [i64::MIN, -1, 0, i64::MAX];
/// Ids of members that do not exist.
const UNKNOWN_MEMBERS: [u64; 3] = [0, 1, u64::MAX];
/// Invalid lists of peer URLs, each with the label of its case.
const INVALID_URLS: &[(&str, &[&str])] = &[
    ("none", &[]),
    ("empty", &[""]),
    ("no URL", &["x"]), // The text is not a URL.
    ("no port", &["http://127.0.0.1"]),
    ("port no number", &["http://127.0.0.1:x"]), // The port is not a number.
    ("another scheme", &["ftp://127.0.0.1:1"]),
    ("a path", &["http://127.0.0.1:1/path"]),
    ("good and bad", &["http://127.0.0.1:1", "x"]), // One valid and one invalid URL.
];

/// Peer URLs that etcd accepts although no member could be reached at them.
const URLS_THAT_ETCD_ACCEPTS: &[&str] = &["http://:1", "http://127.0.0.1:", "http://127.0.0.1:65536"];

// The wire values of the alarm actions. Labels call ACTIVATE "raise" and DEACTIVATE "lift".
const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;
// The wire values of the alarm types.
const NONE: i32 = 0;
const NOSPACE: i32 = 1;
const CORRUPT: i32 = 2;
/// The wire value of the downgrade action that only validates the version. The valid actions are 0 to 2.
const VALIDATE: i32 = 0;

pub(crate) async fn run_cases(transcript: &mut Transcript) {
    leases(transcript).await;
    members(transcript).await;
    maintenance(transcript).await;
}

async fn leases(transcript: &mut Transcript) {
    let mut lease = LeaseClient::new(transcript.channel.clone());
    for (case, ttl, id) in [
        ("TTL min", i64::MIN, 101),
        ("TTL -1", -1, 102),
        ("TTL 0", 0, 103),
        ("TTL above the largest", 9_000_000_001, 104),
        ("TTL max", i64::MAX, 105),
        ("id min", 60, i64::MIN),
        ("id -1", 60, -1),
        ("id max", 60, i64::MAX),
        // The case "id max" has already granted this id.
        ("id taken", 60, i64::MAX),
        ("id taken, TTL max", i64::MAX, i64::MAX),
    ] {
        let grant = lease.lease_grant(pb::LeaseGrantRequest { ttl, id });
        let show = |lease: pb::LeaseGrantResponse| format!("TTL {} {:?}", lease.ttl, lease.error);
        transcript.record(format!("LeaseGrant: {case}"), grant, show).await;
    }
    // Revoke the leases that were just granted with these ids, so that all ids in `UNKNOWN_LEASES` are unknown.
    for id in [i64::MIN, -1, i64::MAX] {
        lease.lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
    }
    for id in UNKNOWN_LEASES {
        let revoke = lease.lease_revoke(pb::LeaseRevokeRequest { id });
        transcript.record(format!("LeaseRevoke: id {id}"), revoke, no_details).await;
        let call = lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true });
        let show = |response: pb::LeaseTimeToLiveResponse| {
            format!("TTL {} of {}", response.ttl, response.granted_ttl)
        };
        transcript.record(format!("LeaseTimeToLive: id {id}"), call, show).await;
        let renewal = renew(lease.clone(), id);
        transcript
            .record(format!("LeaseKeepAlive: id {id}"), renewal, |response| format!("TTL {}", response.ttl))
            .await;
    }
}

async fn renew(
    mut lease: LeaseClient<tonic::transport::Channel>,
    id: i64,
) -> Result<Response<pb::LeaseKeepAliveResponse>, Status> {
    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let requests = futures_util::StreamExt::chain(requests, tokio_stream::pending());
    let response = lease.lease_keep_alive(requests).await?.into_inner().message().await?;
    response.map(Response::new).ok_or_else(|| Status::unknown("the stream ended"))
}

async fn members(transcript: &mut Transcript) {
    let mut cluster = ClusterClient::new(transcript.channel.clone());
    for (case, urls) in INVALID_URLS {
        let peer_ur_ls: Vec<_> = urls.iter().map(|url| (*url).to_owned()).collect();
        let add = pb::MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: true };
        transcript.record(format!("MemberAdd: {case}"), cluster.member_add(add), no_details).await;
        let update = cluster.member_update(pb::MemberUpdateRequest { id: 1, peer_ur_ls });
        transcript.record(format!("MemberUpdate: {case}"), update, no_details).await;
    }
    for id in UNKNOWN_MEMBERS {
        let peer_ur_ls = vec!["http://127.0.0.1:1".to_owned()];
        let update = cluster.member_update(pb::MemberUpdateRequest { id, peer_ur_ls });
        transcript.record(format!("MemberUpdate: id {id}"), update, no_details).await;
        let remove = cluster.member_remove(pb::MemberRemoveRequest { id });
        transcript.record(format!("MemberRemove: id {id}"), remove, no_details).await;
        let promote = cluster.member_promote(pb::MemberPromoteRequest { id });
        transcript.record(format!("MemberPromote: id {id}"), promote, no_details).await;
    }
}

async fn maintenance(transcript: &mut Transcript) {
    let mut maintenance = MaintenanceClient::new(transcript.channel.clone());
    for (case, action, alarm) in [
        // The valid alarm types are 0 to 2. The member id in the request is arbitrary.
        ("alarm -1", GET, -1),
        ("alarm 3", GET, 3),
        ("raise none", ACTIVATE, NONE),
        ("lift none", DEACTIVATE, NONE),
        ("lift 3", DEACTIVATE, 3),
        // Deactivates an alarm that is not active.
        ("lift what is not raised", DEACTIVATE, CORRUPT),
    ] {
        let call = maintenance.alarm(pb::AlarmRequest { action, member_id: 5, alarm });
        transcript.record(format!("Alarm: {case}"), call, |a| format!("alarms {}", a.alarms.len())).await;
    }
    for revision in [i64::MIN, -1, 1, i64::MAX] {
        let hash = maintenance.hash_kv(pb::HashKvRequest { revision });
        transcript.record(format!("HashKV: revision {revision}"), hash, no_details).await;
    }
    for target_id in UNKNOWN_MEMBERS {
        let moved = maintenance.move_leader(pb::MoveLeaderRequest { target_id });
        transcript.record(format!("MoveLeader: id {target_id}"), moved, no_details).await;
    }
    for (action, version) in [
        (VALIDATE, ""),
        (VALIDATE, "x"),
        (VALIDATE, "3"),
        (VALIDATE, "3.6.0.0"),
        (VALIDATE, "-3.6"),
        (VALIDATE, "99999999999.6"),
        (VALIDATE, "2.0"),
        (3, "3.6"),
        (-1, ""),
    ] {
        let downgrade = maintenance.downgrade(pb::DowngradeRequest { action, version: version.to_owned() });
        transcript.record(format!("Downgrade: action {action} to {version:?}"), downgrade, no_details).await;
    }
}

/// Runs the cases that are not sent to etcd, because etcd wrongly accepts them or crashes. Their expected
/// responses are in `INTENDED_DIFFERENCES` in `mod.rs`.
pub(crate) async fn run_replica_only_cases(transcript: &mut Transcript) {
    let mut cluster = ClusterClient::new(transcript.channel.clone());
    for url in URLS_THAT_ETCD_ACCEPTS {
        let add = pb::MemberAddRequest { peer_ur_ls: vec![(*url).to_owned()], is_learner: true };
        transcript.record(format!("MemberAdd: {url}"), cluster.member_add(add), no_details).await;
    }
    let mut maintenance = MaintenanceClient::new(transcript.channel.clone());
    for (case, action, alarm) in
        [("action -1", -1, NOSPACE), ("action 3", 3, NOSPACE), ("raise 3", ACTIVATE, 3)]
    {
        let call = maintenance.alarm(pb::AlarmRequest { action, member_id: 5, alarm });
        transcript.record(format!("Alarm: {case}"), call, no_details).await;
    }
}
