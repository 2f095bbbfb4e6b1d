//! Checks that `request-fields.txt` says for every field of etcd's requests whether the replica honours or ignores it.
//! Also tests the fields that no other test covers.

use std::collections::{BTreeMap, BTreeSet};

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::health::HealthCheckRequest;
use etcd_api::pb::health::health_check_response::ServingStatus;
use etcd_api::pb::health::health_client::HealthClient;
use etcd_api::pb::v3electionpb::election_client::ElectionClient;
use etcd_api::pb::v3electionpb::{CampaignRequest, LeaderKey, ProclaimRequest};
use tonic::Code;

use crate::protocol::PROTOS;
use crate::rig::{NO_LEASE, SingleReplica, assert_rejected, get, within};

const DECISIONS: &str = include_str!("../../testdata/etcd-3.7.3/request-fields.txt");

/// Returns `Message.field=number` for each field of each message that a method's request can contain.
fn request_fields() -> BTreeSet<String> {
    // First collect the fields of every message, and the request type of every method.
    let mut messages = BTreeMap::<_, Vec<_>>::new();
    let mut pending = Vec::new();
    let mut message = "";
    for line in PROTOS.iter().flat_map(|proto| proto.lines()) {
        let code = line.split("//").next().unwrap();
        let words: Vec<_> = code.split([' ', '(', ')', ';']).filter(|word| !word.is_empty()).collect();
        match words[..] {
            ["message", name, ..] => message = name,
            ["rpc", _, "stream", request, ..] | ["rpc", _, request, ..] => pending.push(request),
            ["option", ..] => {}
            ["repeated" | "optional", field_type, name, "=", number, ..]
            | [field_type, name, "=", number, ..] => {
                messages.entry(message).or_default().push((
                    field_type.rsplit('.').next().unwrap(),
                    name,
                    number,
                ));
            }
            _ => {}
        }
    }
    // Then follow the field types, starting from the request types.
    let mut fields = BTreeSet::new();
    while let Some(message) = pending.pop() {
        for (field_type, name, number) in messages.remove(message).unwrap_or_default() {
            fields.insert(format!("{message}.{name}={number}"));
            pending.push(field_type);
        }
    }
    fields
}

#[test]
fn every_request_field_is_listed_as_honoured_or_ignored() {
    let mut decided = BTreeSet::new();
    for line in DECISIONS.lines().filter(|line| !line.starts_with('#')) {
        let (field, decision) = line.split_once(' ').expect(line);
        assert!(decision.starts_with("honoured") || decision.starts_with("ignored: "), "{line}");
        decided.insert(field.to_owned());
    }
    let fields = request_fields();
    let differing: Vec<_> = fields.symmetric_difference(&decided).collect();
    assert!(differing.is_empty(), "the proto files and request-fields.txt differ in {differing:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_physical_compaction_returns_after_the_history_is_freed() {
    let mut single = SingleReplica::start().await;
    let put = |key: usize| {
        let put = pb::PutRequest { key: key.to_string().into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    // Write so many versions that applying the compaction's log entry cannot free them all in one step.
    let txn = pb::TxnRequest { success: (0..128).map(put).collect(), ..Default::default() };
    for _ in 0..60 {
        single.kv.txn(txn.clone()).await.unwrap();
    }
    let revision = single.put("last", "v").await;
    within("the compaction", single.kv.compact(pb::CompactionRequest { revision, physical: true }))
        .await
        .unwrap();
    // The old versions must already be freed when the call returns, so the test does not poll.
    assert!(single.replica.raft().core().read().history_bytes() < 1024);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_knows_only_the_empty_service_name() {
    let single = SingleReplica::start().await;
    let mut health = HealthClient::new(single.channel().await);
    let server = health.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(server.get_ref().status(), ServingStatus::Serving);
    let other = HealthCheckRequest { service: "other".into() };
    assert_rejected(health.check(other.clone()).await, Code::NotFound, "unknown service");
    let mut statuses = health.watch(other).await.unwrap().into_inner();
    let first = within("a status", statuses.message()).await.unwrap().unwrap();
    assert_eq!(first.status(), ServingStatus::ServiceUnknown);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proclaim_attaches_the_key_to_the_lease_that_it_names() {
    let mut single = SingleReplica::start().await;
    for id in [1, 2] {
        single.lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id }).await.unwrap();
    }
    let mut election = ElectionClient::new(single.channel().await);
    let campaign = CampaignRequest { name: "e".into(), lease: 1, value: "v".into() };
    let leader = election.campaign(campaign).await.unwrap().into_inner().leader.unwrap();
    let proclaim =
        |lease| ProclaimRequest { leader: Some(LeaderKey { lease, ..leader.clone() }), value: "w".into() };
    // A request without a lease keeps the key's current lease. The key is `e/1`, after the lease of the campaign.
    for (named, attached) in [(NO_LEASE, 1), (2, 2)] {
        election.proclaim(proclaim(named)).await.unwrap();
        assert_eq!(get(&mut single.kv, "e/1").await.kvs[0].lease, attached);
    }
    let unknown_lease = 3;
    assert_rejected(
        election.proclaim(proclaim(unknown_lease)).await,
        Code::Unknown,
        "etcdserver: requested lease not found",
    );
}
