//! Tests the Lease service: errors that must match etcd, keep-alives, revocation and expiry.

use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::LeaseGrantRequest;
use etcd_api::pb::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;
use tonic::transport::Endpoint;

use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;

use crate::rig::{
    ANY_LEASE_ID, NO_LEASE, SINGLE_KEY, SingleReplica, ThreeReplicas, WatchStream, assert_rejected, get,
    range, within,
};

// Together these select all keys.
const FIRST_KEY: &str = "\0";
const NO_UPPER_BOUND: &str = "\0";

fn leased(key: &str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: "v".into(), lease, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_ttls_and_errors_match_etcd() {
    let mut single = SingleReplica::start().await;
    let lease = &mut single.lease;
    // The minimum TTL is 2 s, and the maximum is 9,000,000,000 s.
    for (requested_ttl, granted_ttl) in [(60, 60), (0, 2), (-5, 2), (1, 2), (9_000_000_000, 9_000_000_000)] {
        let granted = lease
            .lease_grant(LeaseGrantRequest { ttl: requested_ttl, id: ANY_LEASE_ID })
            .await
            .unwrap()
            .into_inner();
        assert_eq!(granted.ttl, granted_ttl);
        assert!(granted.id > 0);
        assert_eq!(granted.header.unwrap().revision, 1);
    }
    let too_large = "etcdserver: too large lease TTL";
    assert_rejected(
        lease.lease_grant(LeaseGrantRequest { ttl: 9_000_000_001, id: ANY_LEASE_ID }).await,
        Code::OutOfRange,
        too_large,
    );
    lease.lease_grant(LeaseGrantRequest { ttl: 60, id: -5 }).await.unwrap();
    let exists = "etcdserver: lease already exists";
    assert_rejected(
        lease.lease_grant(LeaseGrantRequest { ttl: 60, id: -5 }).await,
        Code::FailedPrecondition,
        exists,
    );
    let unknown_id = 4711;
    let revoke = pb::LeaseRevokeRequest { id: unknown_id };
    assert_rejected(
        lease.lease_revoke(revoke).await,
        Code::NotFound,
        "etcdserver: requested lease not found",
    );
    let request = pb::LeaseTimeToLiveRequest { id: unknown_id, keys: true };
    let unknown = lease.lease_time_to_live(request).await.unwrap().into_inner();
    assert_eq!(unknown.ttl, -1);
    assert_eq!(unknown.granted_ttl, 0);
    let all = lease.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner();
    assert_eq!(all.leases.len(), 6, "five leases from the loop, and lease -5");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_responses_are_in_order_and_an_unknown_lease_has_ttl_0() {
    let mut single = SingleReplica::start().await;
    single.lease.lease_grant(LeaseGrantRequest { ttl: 60, id: 1 }).await.unwrap();
    let (requests, receiver) = mpsc::unbounded_channel();
    for id in [1, 2, 1] {
        requests.send(pb::LeaseKeepAliveRequest { id }).unwrap();
    }
    let responses = single.lease.lease_keep_alive(UnboundedReceiverStream::new(receiver)).await.unwrap();
    let mut responses = responses.into_inner();
    for (id, ttl) in [(1, 60), (2, 0), (1, 60)] {
        let response = within("a renewal", responses.message()).await.unwrap().unwrap();
        assert_eq!(response.id, id);
        assert_eq!(response.ttl, ttl);
        assert!(response.header.unwrap().member_id != 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_renewals_of_one_stream_share_log_entries() {
    const RENEWALS: i64 = 5_000;
    let mut single = SingleReplica::start().await;
    let applied = single.replica.raft().applied();
    let before = applied.borrow().unwrap();
    // None of these leases exists. A renewal goes through the Raft log all the same.
    let requests = tokio_stream::iter((1..=RENEWALS).map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut responses = single.lease.lease_keep_alive(requests).await.unwrap().into_inner();
    for id in 1..=RENEWALS {
        assert_eq!(within("a renewal", responses.message()).await.unwrap().unwrap().id, id);
    }
    assert_eq!(responses.message().await.unwrap(), None);
    let entries = applied.borrow().unwrap() - before;
    // On average a log entry must hold more than four renewals.
    assert!(entries < RENEWALS as u64 / 4, "{entries} entries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_does_not_read_its_keep_alive_responses_does_not_block_others() {
    let mut single = SingleReplica::start().await;
    let renewals = |count| tokio_stream::iter(vec![pb::LeaseKeepAliveRequest { id: 1 }; count]);
    let endpoint = Endpoint::from_shared(format!("http://{}", single.replica.client_addr())).unwrap();
    // This client has a 64-byte flow-control window, opens 16 streams of 7,000 renewals each, and reads no response.
    // Together the streams send far more renewals than the queue that all streams share can hold (16,384).
    let stalled = LeaseClient::new(endpoint.initial_stream_window_size(64).connect().await.unwrap());
    let opened = (0..16).map(|_| {
        let mut client = stalled.clone();
        async move { client.lease_keep_alive(renewals(7_000)).await.unwrap() }
    });
    let _unread = futures_util::future::join_all(opened).await;
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let mut responses = single.lease.lease_keep_alive(renewals(1)).await.unwrap().into_inner();
        within("a renewal", responses.message()).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoke_deletes_its_keys_in_order_in_one_revision() {
    let mut single = SingleReplica::start().await;
    single.lease.lease_grant(LeaseGrantRequest { ttl: 60, id: 1 }).await.unwrap();
    single.lease.lease_grant(LeaseGrantRequest { ttl: 60, id: 2 }).await.unwrap();
    for key in ["l3", "l1", "l2"] {
        single.kv.put(leased(key, 1)).await.unwrap();
    }
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    let revision_before = watch_stream.watch("l", "m").await;
    assert_eq!(revision_before, 4);
    // Lease 2 has no keys, so revoking it creates no revision.
    let revoked = single.lease.lease_revoke(pb::LeaseRevokeRequest { id: 2 }).await.unwrap().into_inner();
    assert_eq!(revoked.header.unwrap().revision, 4);
    let revoked = single.lease.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.unwrap().into_inner();
    assert_eq!(revoked.header.unwrap().revision, 5);
    let events = watch_stream.next().await.events;
    let keys: Vec<_> = events.iter().map(|event| event.kv.as_ref().unwrap().key.clone()).collect();
    assert_eq!(keys, ["l1", "l2", "l3"]);
    assert!(events.iter().all(
        |event| event.r#type == EventType::Delete as i32 && event.kv.as_ref().unwrap().mod_revision == 5
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_with_another_lease_moves_the_key_to_that_lease() {
    let mut single = SingleReplica::start().await;
    for id in [777, 778] {
        single.lease.lease_grant(LeaseGrantRequest { ttl: 60, id }).await.unwrap();
    }
    single.kv.put(leased("lk", 777)).await.unwrap();
    let keys = async |single: &mut SingleReplica, id| {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        single.lease.lease_time_to_live(request).await.unwrap().into_inner().keys
    };
    assert_eq!(keys(&mut single, 777).await, ["lk"]);
    single.kv.put(pb::PutRequest { ignore_lease: true, ..leased("lk", NO_LEASE) }).await.unwrap();
    assert_eq!(keys(&mut single, 777).await, ["lk"]);
    single.kv.put(leased("lk", 778)).await.unwrap();
    assert!(keys(&mut single, 777).await.is_empty());
    single.lease.lease_revoke(pb::LeaseRevokeRequest { id: 777 }).await.unwrap();
    assert_eq!(get(&mut single.kv, "lk").await.count, 1);
    single.lease.lease_revoke(pb::LeaseRevokeRequest { id: 778 }).await.unwrap();
    assert_eq!(get(&mut single.kv, "lk").await.count, 0);
}

/// Lease time advances only with log entries. Without client writes, the leader must propose such entries itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_expires_on_an_idle_cluster() {
    let mut single = SingleReplica::start().await;
    single.lease.lease_grant(LeaseGrantRequest { ttl: 2, id: 1 }).await.unwrap();
    single.kv.put(leased("dies", 1)).await.unwrap();
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.watch("dies", SINGLE_KEY).await;
    let expiry = watch_stream.next().await;
    assert_eq!(expiry.events[0].r#type, EventType::Delete as i32);
    assert_eq!(expiry.header.unwrap().revision, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_expires_unless_it_is_renewed() {
    let mut single = SingleReplica::start().await;
    for (id, key) in [(1, "dies"), (2, "lives")] {
        single.lease.lease_grant(LeaseGrantRequest { ttl: 2, id }).await.unwrap();
        single.kv.put(leased(key, id)).await.unwrap();
    }
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.watch(FIRST_KEY, NO_UPPER_BOUND).await;
    let (requests, receiver) = mpsc::unbounded_channel();
    let responses = single.lease.lease_keep_alive(UnboundedReceiverStream::new(receiver)).await.unwrap();
    let renewing = tokio::spawn(async move {
        let mut responses = responses.into_inner();
        loop {
            requests.send(pb::LeaseKeepAliveRequest { id: 2 }).unwrap();
            assert_eq!(responses.message().await.unwrap().unwrap().ttl, 2);
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        }
    });
    let start = std::time::Instant::now();
    let expiry = watch_stream.next().await;
    let took = start.elapsed();
    assert_eq!(expiry.events[0].kv.as_ref().unwrap().key, "dies");
    // The bound is the TTL of 2 s, minus a margin for the setup since the grant.
    assert!(took.as_secs_f64() > 1.5, "expired after only {took:?}");
    let all = single.kv.range(range(FIRST_KEY, NO_UPPER_BOUND)).await.unwrap().into_inner();
    assert_eq!(all.count, 1);
    assert_eq!(all.kvs[0].key, "lives");
    assert!(!renewing.is_finished(), "a renewal failed");
    renewing.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_are_renewed_and_expire_under_a_new_leader() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let other = (leader + 1) % 3;
    let follower_channel = three.channel(other).await;
    let mut lease = LeaseClient::new(follower_channel.clone());
    let mut kv = three.kv(other).await;
    for (id, key) in [(1, "dies"), (2, "lives")] {
        lease.lease_grant(LeaseGrantRequest { ttl: 3, id }).await.unwrap();
        kv.put(leased(key, id)).await.unwrap();
    }
    let mut watch_stream = WatchStream::open(follower_channel).await;
    watch_stream.watch(FIRST_KEY, NO_UPPER_BOUND).await;
    let (requests, receiver) = mpsc::unbounded_channel();
    let mut responses =
        lease.lease_keep_alive(UnboundedReceiverStream::new(receiver)).await.unwrap().into_inner();
    three.kill(leader).await;
    let start = std::time::Instant::now();
    let renewing = async {
        loop {
            requests.send(pb::LeaseKeepAliveRequest { id: 2 }).unwrap();
            assert_eq!(responses.message().await.unwrap().unwrap().ttl, 3, "the new leader must renew it");
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        }
    };
    let expiry = tokio::select! {
        expiry = watch_stream.next() => expiry,
        () = renewing => unreachable!(),
    };
    assert_eq!(expiry.events[0].kv.as_ref().unwrap().key, "dies");
    let took = start.elapsed().as_secs_f64();
    // The change of leader must not expire the lease early. The bound is half of the TTL. The simulation's
    // check `lease-outage` proves that lease time pauses without a leader.
    assert!(took > 1.5, "expired after only {took} s");
    assert_eq!(get(&mut kv, "lives").await.count, 1);
}
