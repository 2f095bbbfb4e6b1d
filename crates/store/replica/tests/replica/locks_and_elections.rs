//! Tests the Lock and Election services: there is one holder at a time, waiters are served in arrival order, and a
//! waiter that leaves is removed from the queue.

use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::v3electionpb::election_client::ElectionClient;
use etcd_api::pb::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use etcd_api::pb::v3lockpb::lock_client::LockClient;
use etcd_api::pb::v3lockpb::{LockRequest, UnlockRequest};
use tonic::{Code, Request};

use crate::rig::{SingleReplica, assert_rejected, get, range, within};

async fn grant_lease(single: &mut SingleReplica, id: i64) {
    let grant = pb::LeaseGrantRequest { ttl: 60, id };
    within("a lease", single.lease.lease_grant(grant)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_passes_to_the_next_waiter_and_skips_one_that_timed_out() {
    let mut single = SingleReplica::start().await;
    let mut lock = LockClient::new(single.channel().await);
    let lock_request = |lease| LockRequest { name: "L".into(), lease };
    let [first, timed_out, second] = [0x5a, 0x5b, 0x5c];
    for id in [first, timed_out, second] {
        grant_lease(&mut single, id).await;
    }
    let held = within("a lock", lock.lock(lock_request(first))).await.unwrap().into_inner();
    // A lock's key is its name and the lease id in hex.
    assert_eq!(held.key, "L/5a");
    let again = within("the same lock", lock.lock(lock_request(first))).await.unwrap().into_inner();
    assert_eq!(again.key, held.key, "locking again with the same lease must return the same key");

    // A request that times out must leave no key in the queue.
    let mut short_timeout = Request::new(lock_request(timed_out));
    short_timeout.set_timeout(Duration::from_millis(200));
    let status = within("a deadline", lock.lock(short_timeout)).await.unwrap_err();
    assert!(matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled), "{status:?}");
    let waiter = tokio::spawn({
        let mut lock = lock.clone();
        async move { lock.lock(lock_request(second)).await.unwrap().into_inner().key }
    });
    let queued_keys = async |single: &mut SingleReplica| {
        let queue = single.kv.range(range("L/", "L0")).await.unwrap().into_inner().kvs;
        queue.into_iter().map(|kv| kv.key).collect::<Vec<_>>()
    };
    within("the keys of the holder and the waiter", async {
        while queued_keys(&mut single).await != ["L/5a", "L/5c"] {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(!waiter.is_finished());
    within("an unlock", lock.unlock(UnlockRequest { key: held.key })).await.unwrap();
    assert_eq!(within("the waiter to get the lock", waiter).await.unwrap(), "L/5c");
    let unknown_lease = 99;
    assert_rejected(
        lock.lock(lock_request(unknown_lease)).await,
        Code::Unknown,
        "etcdserver: requested lease not found",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_whose_lease_is_revoked_does_not_get_the_lock() {
    let mut single = SingleReplica::start().await;
    let mut lock = LockClient::new(single.channel().await);
    let lock_request = |lease| LockRequest { name: "L".into(), lease };
    for id in [1, 2] {
        grant_lease(&mut single, id).await;
    }
    let held = within("a lock", lock.lock(lock_request(1))).await.unwrap().into_inner();
    let waiter = tokio::spawn({
        let mut lock = lock.clone();
        async move { lock.lock(lock_request(2)).await }
    });
    within("the waiter's key", async {
        while get(&mut single.kv, "L/2").await.kvs.is_empty() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    single.lease.lease_revoke(pb::LeaseRevokeRequest { id: 2 }).await.unwrap();
    lock.unlock(UnlockRequest { key: held.key }).await.unwrap();
    assert_rejected(
        within("the lock request to fail", waiter).await.unwrap(),
        Code::Unknown,
        "mutex: session is expired",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observers_see_each_proclamation_and_each_new_leader() {
    let mut single = SingleReplica::start().await;
    let mut election = ElectionClient::new(single.channel().await);
    let name = || LeaderRequest { name: "E".into() };
    assert_rejected(election.leader(name()).await, Code::Unknown, "election: no leader");
    let mut observed = within("an observer", election.observe(name())).await.unwrap().into_inner();
    let campaign_request =
        |lease, value: &'static str| CampaignRequest { name: "E".into(), lease, value: value.into() };
    for id in [1, 2] {
        grant_lease(&mut single, id).await;
    }
    let first = within("a leader", election.campaign(campaign_request(1, "one"))).await.unwrap().into_inner();
    let leader = first.leader.unwrap();
    let next = tokio::spawn({
        let mut election = election.clone();
        async move { election.campaign(campaign_request(2, "two")).await.unwrap().into_inner().leader.unwrap() }
    });
    let next_value = async |observed: &mut tonic::Streaming<_>| {
        let response: etcd_api::pb::v3electionpb::LeaderResponse =
            within("the leader's value", observed.message()).await.unwrap().unwrap();
        response.kv.unwrap().value
    };
    assert_eq!(next_value(&mut observed).await, "one");
    let proclaim = |leader: &LeaderKey, value: &'static str| ProclaimRequest {
        leader: Some(leader.clone()),
        value: value.into(),
    };
    within("Proclaim", election.proclaim(proclaim(&leader, "more"))).await.unwrap();
    assert_eq!(next_value(&mut observed).await, "more");
    within("Resign", election.resign(ResignRequest { leader: Some(leader.clone()) })).await.unwrap();
    let second = within("the next leader", next).await.unwrap();
    assert_eq!(second.lease, 2);
    assert_eq!(next_value(&mut observed).await, "two");
    assert_rejected(election.proclaim(proclaim(&leader, "x")).await, Code::Unknown, "election: not leader");
    assert_eq!(
        get(&mut single.kv, "E/2").await.kvs[0].lease,
        2,
        "the leader's key must stay attached to its lease"
    );
}
