//! Faults that users of other stores met, where no other test shows them; see raft-tests/regressions.toml.

use std::time::Duration;

use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::etcdserverpb::kv_client::KvClient;
use meta_api::pb::etcdserverpb::lease_client::LeaseClient;
use meta_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use meta_replica::Replica;
use process_kit::{ByteSize, Shutdown};
use tempfile::TempDir;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::rig::{Lone, Three, channel, get, options, put, range, refused, within};

fn operation(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_reads_what_is_compacted_writes_nowhere() {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let mut three = Three::start().await;
    let mut kv = three.kv(0).await;
    for i in 1..=10 {
        put(&mut kv, "k", &i.to_string()).await;
    }
    kv.compact(pb::CompactionRequest { revision: 8, physical: false }).await.unwrap();
    let write = pb::PutRequest { key: "q".into(), value: "1".into(), ..Default::default() };
    let read = pb::RangeRequest { revision: 3, ..range("k", "") };
    let success = vec![operation(RequestPut(write)), operation(RequestRange(read))];
    let answer = kv.txn(pb::TxnRequest { success, ..Default::default() }).await;
    refused(answer, Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    let mut hashes = Vec::new();
    for round in 0..2 {
        for i in 0..3 {
            let read = get(&mut three.kv(i).await, "q").await;
            assert_eq!((read.count, read.header.unwrap().revision), (0, 11), "replica {i}, round {round}");
            let mut maintenance = MaintenanceClient::new(channel(three.alive(i).client_addr()).await);
            let answer = maintenance.hash_kv(pb::HashKvRequest { revision: 11 }).await.unwrap().into_inner();
            hashes.push((answer.hash, answer.compact_revision));
        }
        // The one that was asked applies its log once more.
        three.replicas[0].take().unwrap().abandon().await;
        three.open_again(&[0]).await;
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

/// What is on its disk may lack what it acknowledged last, until it is led again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_back_shows_what_it_acknowledged_or_nothing() {
    let dir = TempDir::new().unwrap();
    let mut alone = options(&dir);
    alone.listen_client = testkit::closed_port();
    let endpoint = Channel::from_shared(format!("http://{}", alone.listen_client)).unwrap();
    for written in 0..5 {
        let mut kv = KvClient::new(endpoint.connect_lazy());
        let options = alone.clone();
        let starting = tokio::spawn(async move { Replica::start(options, &Shutdown::new()).await.unwrap() });
        // Asked from the first moment on, both for what a leader confirms and for what is here.
        let mut answered = 0;
        let asking = async {
            for n in 0u64.. {
                let read = kv.range(pb::RangeRequest { serializable: n % 2 == 0, ..range("x", "") }).await;
                match read {
                    Ok(read) => {
                        assert_eq!(read.into_inner().kvs.first().map_or(0, |kv| kv.version), written);
                        answered += 1;
                    }
                    // Refused, or the connection ended under the call, which this side words as it likes.
                    Err(status) => {
                        let ended = std::error::Error::source(&status).is_some();
                        assert!(ended || status.code() == Code::Unavailable, "{status:?}");
                    }
                }
                if answered == 20 {
                    return;
                }
            }
        };
        within("answers", asking).await;
        let replica = within("a start", starting).await.unwrap();
        put(&mut kv, "x", "v").await;
        replica.abandon().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_is_due_while_there_is_no_majority_ends_when_there_is_one() {
    let mut three = Three::start().await;
    let mut lease = LeaseClient::new(channel(three.alive(0).client_addr()).await);
    lease.lease_grant(pb::LeaseGrantRequest { ttl: 2, id: 7 }).await.unwrap();
    let leased = pb::PutRequest { key: "leased".into(), lease: 7, ..Default::default() };
    three.kv(0).await.put(leased).await.unwrap();
    for i in [1, 2] {
        three.replicas[i].take().unwrap().abandon().await;
    }
    // How long the majority is away: longer than the lease would have lived.
    tokio::time::sleep(Duration::from_secs(3)).await;
    three.open_again(&[1, 2]).await;
    let mut kv = three.kv(1).await;
    within("the lease ends", async {
        while get(&mut kv, "leased").await.count > 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let left = within("an answer", lease.lease_time_to_live(ask)).await.unwrap().into_inner();
    assert_eq!((left.ttl, left.granted_ttl), (-1, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_do_not_read_are_refused_before_memory_is_full() {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let mut lone = Lone::start_with(|options| options.answer_bytes = ByteSize(4 << 20)).await;
    for i in 0..3 {
        lone.put(&format!("long/{i}"), &"x".repeat(1 << 20)).await;
    }
    // So little goes out ahead of the reader that the answer stays with the replica.
    let narrow = Channel::from_shared(format!("http://{}", lone.replica.client_addr())).unwrap();
    let narrow = narrow.initial_stream_window_size(Some(1024)).connect().await.unwrap();
    let mut slow = KvClient::new(narrow).max_decoding_message_size(64 << 20);
    let mut unread = Box::pin(slow.range(range("long/", "long0")));
    let mut other = KvClient::new(lone.channel().await).max_decoding_message_size(64 << 20);
    let answer = within("a refusal", async {
        loop {
            assert!(futures_util::poll!(unread.as_mut()).is_pending(), "1 KiB at a time takes long");
            let mut hasty = Request::new(range("long/", "long0"));
            hasty.set_timeout(Duration::from_secs(3));
            let answer = other.range(hasty).await;
            // On a busy machine the client may be the first to give up.
            if answer.as_ref().is_err_and(|status| status.code() == Code::ResourceExhausted) {
                break answer;
            }
        }
    });
    refused(answer.await, Code::ResourceExhausted, "etcdserver: too many requests");
    assert_eq!(get(&mut lone.kv, "short").await.count, 0, "short answers need no room");
    // A write that took place must not look like one that is safe to send again.
    let write = pb::PutRequest { key: "written".into(), ..Default::default() };
    let success = [RequestPut(write), RequestRange(range("long/", "long0"))].map(operation).to_vec();
    let mut hasty = Request::new(pb::TxnRequest { success, ..Default::default() });
    hasty.set_timeout(Duration::from_secs(3));
    let unanswered = within("the end of its time", other.txn(hasty)).await.unwrap_err();
    assert_ne!(unanswered.code(), Code::ResourceExhausted, "{unanswered:?}");
    assert_eq!(get(&mut lone.kv, "written").await.count, 1);
    // Who gives up leaves its room to others.
    drop(unread);
    let answer = within("an answer", other.range(range("long/", "long0"))).await.unwrap().into_inner();
    assert_eq!(answer.kvs.len(), 3);
}
