//! Regression tests for bugs that users of other stores have hit, and that no other test covers. They are listed in
//! raft-tests/regressions.toml.

use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use replica::Replica;
use server_runtime::{ByteSize, Shutdown};
use tempfile::TempDir;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::rig::{
    SINGLE_KEY, SingleReplica, ThreeReplicas, assert_rejected, get, options, put, range, within,
};

fn operation(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_reads_a_compacted_revision_writes_on_no_replica() {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let mut three = ThreeReplicas::start().await;
    let mut kv = three.kv(0).await;
    for i in 1..=10 {
        put(&mut kv, "k", &i.to_string()).await;
    }
    kv.compact(pb::CompactionRequest { revision: 8, physical: false }).await.unwrap();
    let write = pb::PutRequest { key: "q".into(), value: "1".into(), ..Default::default() };
    let read = pb::RangeRequest { revision: 3, ..range("k", SINGLE_KEY) };
    let success = vec![operation(RequestPut(write)), operation(RequestRange(read))];
    let result = kv.txn(pb::TxnRequest { success, ..Default::default() }).await;
    assert_rejected(result, Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    let mut hashes = Vec::new();
    for round in 0..2 {
        for i in 0..3 {
            let read = get(&mut three.kv(i).await, "q").await;
            // The ten puts led to revision 11, and the transaction must not have added one.
            assert_eq!(read.count, 0, "replica {i}, round {round}");
            assert_eq!(read.header.unwrap().revision, 11, "replica {i}, round {round}");
            let mut maintenance = MaintenanceClient::new(three.channel(i).await);
            let response =
                maintenance.hash_kv(pb::HashKvRequest { revision: 11 }).await.unwrap().into_inner();
            hashes.push((response.hash, response.compact_revision));
        }
        // Restart the replica that received the transaction, so that it replays its log.
        three.kill(0).await;
        three.reopen(&[0]).await;
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

/// After a restart, the stored state may lack the last acknowledged writes until there is a leader again. The replica
/// must not serve that stale state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_replica_serves_its_acknowledged_writes_or_is_unavailable() {
    let dir = TempDir::new().unwrap();
    let mut replica_options = options(&dir);
    // The address is fixed in advance, so that the client can connect while the replica is still starting.
    replica_options.listen_client = testkit::closed_port();
    let endpoint = Channel::from_shared(format!("http://{}", replica_options.listen_client)).unwrap();
    // Each round writes `x` once and kills the replica, so the version of `x` must equal the number of earlier rounds.
    for written in 0..5 {
        let mut kv = KvClient::new(endpoint.connect_lazy());
        let options = replica_options.clone();
        let starting =
            tokio::spawn(async move { Replica::start(options, None, &Shutdown::new()).await.unwrap() });
        // Read while the replica is still starting, alternating between serializable and linearizable reads.
        let mut successful_reads = 0;
        let reading = async {
            for n in 0u64.. {
                let read =
                    kv.range(pb::RangeRequest { serializable: n % 2 == 0, ..range("x", SINGLE_KEY) }).await;
                match read {
                    Ok(read) => {
                        let version = read.into_inner().kvs.first().map_or(0, |kv| kv.version);
                        assert_eq!(version, written);
                        successful_reads += 1;
                    }
                    // Either the replica is unavailable, or the connection broke and tonic chose the status code.
                    Err(status) => {
                        let is_transport_error = std::error::Error::source(&status).is_some();
                        assert!(is_transport_error || status.code() == Code::Unavailable, "{status:?}");
                    }
                }
                if successful_reads == 20 {
                    return;
                }
            }
        };
        within("20 successful reads", reading).await;
        let replica = within("the replica to start", starting).await.unwrap();
        put(&mut kv, "x", "v").await;
        replica.abandon().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_expires_without_a_quorum_is_revoked_when_the_quorum_returns() {
    let mut three = ThreeReplicas::start().await;
    let mut lease = LeaseClient::new(three.channel(0).await);
    lease.lease_grant(pb::LeaseGrantRequest { ttl: 2, id: 7 }).await.unwrap();
    let leased = pb::PutRequest { key: "leased".into(), lease: 7, ..Default::default() };
    three.kv(0).await.put(leased).await.unwrap();
    for i in [1, 2] {
        three.kill(i).await;
    }
    // The outage lasts longer than the lease's TTL. Lease time pauses without a quorum, so the lease may expire only later.
    tokio::time::sleep(Duration::from_secs(3)).await;
    three.reopen(&[1, 2]).await;
    let mut kv = three.kv(1).await;
    within("the lease to expire", async {
        while get(&mut kv, "leased").await.count > 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let response = within("the lease's TTL", lease.lease_time_to_live(request)).await.unwrap().into_inner();
    // A TTL of -1 means that the lease does not exist.
    assert_eq!(response.ttl, -1);
    assert_eq!(response.granted_ttl, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_responses_exhaust_the_response_budget_and_large_reads_are_rejected() {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let mut single = SingleReplica::start_with(|options| options.answer_bytes = ByteSize(4 << 20)).await;
    for i in 0..3 {
        single.put(&format!("long/{i}"), &"x".repeat(1 << 20)).await;
    }
    // The flow-control window is so small that the 3 MiB response stays in the replica's memory.
    let small_window = Channel::from_shared(format!("http://{}", single.replica.client_addr())).unwrap();
    let small_window = small_window.initial_stream_window_size(Some(1024)).connect().await.unwrap();
    let mut slow = KvClient::new(small_window).max_decoding_message_size(64 << 20);
    let mut unread = Box::pin(slow.range(range("long/", "long0")));
    let mut other = KvClient::new(single.channel().await).max_decoding_message_size(64 << 20);
    let result = within("a rejection", async {
        loop {
            assert!(
                futures_util::poll!(unread.as_mut()).is_pending(),
                "the slow read must still be in flight"
            );
            let mut request = Request::new(range("long/", "long0"));
            request.set_timeout(Duration::from_secs(3));
            let result = other.range(request).await;
            // On a busy machine the client may time out before the replica rejects the read. Retry in that case.
            if result.as_ref().is_err_and(|status| status.code() == Code::ResourceExhausted) {
                break result;
            }
        }
    });
    assert_rejected(result.await, Code::ResourceExhausted, "etcdserver: too many requests");
    // The key `short` does not exist, so its response is small.
    assert_eq!(get(&mut single.kv, "short").await.count, 0, "small responses bypass the budget");
    // A transaction that was applied must not fail with ResourceExhausted, which tells the client that a retry is safe.
    let write = pb::PutRequest { key: "written".into(), ..Default::default() };
    let success = [RequestPut(write), RequestRange(range("long/", "long0"))].map(operation).to_vec();
    let mut request = Request::new(pb::TxnRequest { success, ..Default::default() });
    request.set_timeout(Duration::from_secs(3));
    let status = within("the transaction to time out", other.txn(request)).await.unwrap_err();
    assert_ne!(status.code(), Code::ResourceExhausted, "{status:?}");
    assert_eq!(get(&mut single.kv, "written").await.count, 1);
    // Canceling the slow read releases its share of the budget.
    drop(unread);
    let response = within("a response", other.range(range("long/", "long0"))).await.unwrap().into_inner();
    assert_eq!(response.kvs.len(), 3);
}
