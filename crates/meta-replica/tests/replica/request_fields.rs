//! Checks that every request field has a recorded decision, and tests the fields that no other test covers.

use std::collections::{BTreeMap, BTreeSet};

use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::health::HealthCheckRequest;
use meta_api::pb::health::health_check_response::ServingStatus;
use meta_api::pb::health::health_client::HealthClient;
use meta_api::pb::v3electionpb::election_client::ElectionClient;
use meta_api::pb::v3electionpb::{CampaignRequest, LeaderKey, ProclaimRequest};
use tonic::Code;

use crate::protocol::PROTOS;
use crate::rig::{Lone, get, refused, within};

const DECISIONS: &str = include_str!("../../testdata/etcd-3.7.3/request-fields.txt");

/// Returns `Message.field=number` for each field of each message that a method's request can contain.
fn request_fields() -> BTreeSet<String> {
    let (mut messages, mut pending) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    let mut message = "";
    for line in PROTOS.iter().flat_map(|proto| proto.lines()) {
        let code = line.split("//").next().unwrap();
        let words: Vec<_> = code.split([' ', '(', ')', ';']).filter(|word| !word.is_empty()).collect();
        match words[..] {
            ["message", name, ..] => message = name,
            ["rpc", _, "stream", request, ..] | ["rpc", _, request, ..] => pending.push(request),
            ["option", ..] => {}
            ["repeated" | "optional", kind, name, "=", number, ..] | [kind, name, "=", number, ..] => {
                messages.entry(message).or_default().push((kind.rsplit('.').next().unwrap(), name, number));
            }
            _ => {}
        }
    }
    let mut fields = BTreeSet::new();
    while let Some(message) = pending.pop() {
        for (kind, name, number) in messages.remove(message).unwrap_or_default() {
            fields.insert(format!("{message}.{name}={number}"));
            pending.push(kind);
        }
    }
    fields
}

#[test]
fn every_request_field_has_a_decision() {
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
    let mut lone = Lone::start().await;
    let put = |key: usize| {
        let put = pb::PutRequest { key: key.to_string().into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    // More versions than applying the compaction's entry frees.
    let txn = pb::TxnRequest { success: (0..128).map(put).collect(), ..Default::default() };
    for _ in 0..60 {
        lone.kv.txn(txn.clone()).await.unwrap();
    }
    let revision = lone.put("last", "v").await;
    within("the compaction", lone.kv.compact(pb::CompactionRequest { revision, physical: true }))
        .await
        .unwrap();
    assert!(lone.replica.raft().core().read().history_bytes() < 1024);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_knows_only_the_empty_service_name() {
    let lone = Lone::start().await;
    let mut health = HealthClient::new(lone.channel().await);
    let server = health.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(server.get_ref().status(), ServingStatus::Serving);
    let other = HealthCheckRequest { service: "other".into() };
    refused(health.check(other.clone()).await, Code::NotFound, "unknown service");
    let mut statuses = health.watch(other).await.unwrap().into_inner();
    let first = within("a status", statuses.message()).await.unwrap().unwrap();
    assert_eq!(first.status(), ServingStatus::ServiceUnknown);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proclaim_attaches_the_key_to_the_lease_that_it_names() {
    let mut lone = Lone::start().await;
    for id in [1, 2] {
        lone.lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id }).await.unwrap();
    }
    let mut election = ElectionClient::new(lone.channel().await);
    let campaign = CampaignRequest { name: "e".into(), lease: 1, value: "v".into() };
    let leader = election.campaign(campaign).await.unwrap().into_inner().leader.unwrap();
    let proclaim =
        |lease| ProclaimRequest { leader: Some(LeaderKey { lease, ..leader.clone() }), value: "w".into() };
    for (named, attached) in [(0, 1), (2, 2)] {
        election.proclaim(proclaim(named)).await.unwrap();
        assert_eq!(get(&mut lone.kv, "e/1").await.kvs[0].lease, attached);
    }
    refused(election.proclaim(proclaim(3)).await, Code::Unknown, "etcdserver: requested lease not found");
}
