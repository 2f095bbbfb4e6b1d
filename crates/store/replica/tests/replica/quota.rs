//! Checks that the storage quota is enforced under concurrent writes, and from the first request after a restart.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::request_op::Request;
use futures_util::future::join_all;
use kv_client::{EtcdKv, Kv as _, KvError};
use kv_types::PutRequest;
use replica::{Replica, ReplicaOptions};
use server_runtime::{ByteSize, Shutdown};
use tonic::Code;
use tonic::transport::Channel;

use crate::rig::{SingleReplica, ThreeReplicas, channel, options, within};

const QUOTA: u64 = 100_000;
const VALUE_BYTES: usize = 20_000;

fn put(key: String) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: vec![b'v'; VALUE_BYTES].into(), ..Default::default() }
}

/// Sends 64 puts at once and returns how many succeeded.
async fn burst(kv: &KvClient<Channel>, key: impl Fn(usize) -> String) -> usize {
    let puts = (0..64).map(|i| {
        let (mut kv, request) = (kv.clone(), put(key(i)));
        async move {
            let result = kv.put(request).await;
            if let Err(status) = &result {
                assert_eq!(status.code(), Code::ResourceExhausted);
            }
            result.is_ok()
        }
    });
    within("a burst", join_all(puts)).await.into_iter().filter(|succeeded| *succeeded).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_exceeds_the_quota_by_at_most_one_request() {
    let single = SingleReplica::start_with(|options| options.quota = ByteSize(QUOTA)).await;
    assert_eq!(burst(&single.kv, |_| "0".to_owned()).await, 64, "overwrites do not grow the store");
    // The store accepts five values, and the key "0" already holds one of them.
    assert_eq!(burst(&single.kv, |i| format!("k{i}")).await, QUOTA as usize / VALUE_BYTES - 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quota_is_enforced_from_the_first_request_after_a_restart() {
    let SingleReplica { replica, dir, kv, .. } = SingleReplica::start().await;
    // Eight values exceed the quota that the replica gets at its restart.
    burst(&kv, |i| format!("k{}", i % 8)).await;
    replica.abandon().await;

    let mut options: ReplicaOptions = options(&dir);
    options.quota = ByteSize(QUOTA);
    let replica =
        within("the replica to start", Replica::start(options, None, &Shutdown::new())).await.unwrap();
    let channel = channel(replica.client_addr()).await;
    let (mut puts, mut txns) = (KvClient::new(channel.clone()), KvClient::new(channel.clone()));
    let mut leases = LeaseClient::new(channel);
    let op = pb::RequestOp { request: Some(Request::RequestPut(put("txn".into()))) };
    let (put, txn, grant) = tokio::join!(
        puts.put(put("put".into())),
        txns.txn(pb::TxnRequest { success: vec![op], ..Default::default() }),
        leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 1 }),
    );
    let codes = [put.err(), txn.err(), grant.err()].map(|error| error.map(|status| status.code()));
    assert_eq!(codes, [Some(Code::ResourceExhausted); 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_fails_over_from_the_only_replica_whose_quota_is_exceeded() {
    // Replica 0 has a quota of one byte.
    let three = ThreeReplicas::start_with(|index, options| {
        options.quota = ByteSize(if index == 0 { 1 } else { QUOTA })
    })
    .await;
    // Each write uses a new client, which starts at a random endpoint. Some of the 30 small writes therefore reach replica 0
    // first, and must fail over.
    let write = async |key: &'static str, bytes: usize| {
        let endpoints = (0..3).map(|index| three.replica(index).client_addr().to_string());
        let request =
            PutRequest { key: key.into(), value: vec![b'v'; bytes].into(), ..PutRequest::default() };
        EtcdKv::connect(endpoints, Default::default()).unwrap().put(request).await
    };
    for _ in 0..30 {
        write("small", 10).await.unwrap();
    }
    // The quota is checked before a write, so this put succeeds although it is larger than the quota.
    write("large", 2 * QUOTA as usize).await.unwrap();
    // Once every replica has applied the large value, all three quotas are exceeded. A linearizable read waits for that.
    for index in 0..3 {
        crate::rig::get(&mut three.kv(index).await, "small").await;
    }
    let result = write("small", 10).await;
    let is_rejected =
        matches!(result, Err(KvError::Rejected { code, .. }) if code == Code::ResourceExhausted as i32);
    assert!(is_rejected, "the store is full");
}
