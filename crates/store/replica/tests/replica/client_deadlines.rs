//! Tests the deadlines of the network client, in real time against a server with injected faults.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kv_client::testing::server::TestServer;
use kv_client::{EtcdKv, EtcdOptions, Kv, KvError, MemKv};
use kv_types::{PutRequest, RangeRequest};

fn options() -> EtcdOptions {
    EtcdOptions { try_timeout: Duration::from_millis(500), ..EtcdOptions::default() }
}

fn client(servers: &[&TestServer]) -> EtcdKv {
    EtcdKv::connect(servers.iter().map(|server| server.address.to_string()), options()).unwrap()
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from(value.to_owned()),
        ..PutRequest::default()
    }
}

#[tokio::test]
async fn calls_skip_dead_endpoints_and_are_safe_to_resend_without_a_leader() {
    let store = MemKv::new();
    let (mut a, b) = (TestServer::start(store.clone()), TestServer::start(store.clone()));
    let client = client(&[&a, &b]);
    a.stop();
    for number in 0..4 {
        client.put(put("/a", &number.to_string())).await.unwrap();
    }
    assert_eq!(store.revision(), 5, "each of the four writes was applied once, after the initial revision 1");
    // Now one endpoint is dead and the other has no leader, so the write cannot have been applied.
    b.switches.no_leader.store(true, Ordering::SeqCst);
    let short_timeout = EtcdOptions { call_timeout: Duration::from_secs(2), ..options() };
    let client = EtcdKv::connect([a.address.to_string(), b.address.to_string()], short_timeout).unwrap();
    let error = client.put(put("/a", "x")).await.unwrap_err();
    assert!(matches!(error, KvError::NotSent(_)), "{error:?}");
}

/// Relays connections to `server`. Responses flow at 16 KiB per 20 ms, and stall after `stall_after_bytes`.
async fn slow_relay(server: std::net::SocketAddr, stall_after_bytes: usize) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut requests, mut to_client) = client.into_split();
            let (mut responses, mut to_server) =
                tokio::net::TcpStream::connect(server).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_server).await });
            tokio::spawn(async move {
                let (mut chunk, mut relayed) = (vec![0; 16 << 10], 0);
                while relayed < stall_after_bytes
                    && let Ok(read @ 1..) = responses.read(&mut chunk).await
                    && to_client.write_all(&chunk[..read]).await.is_ok()
                {
                    relayed += read;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                // Keep the connection open.
                std::future::pending::<()>().await;
            });
        }
    });
    address
}

#[tokio::test]
async fn a_large_range_may_exceed_the_deadline_while_it_makes_progress() {
    let store = MemKv::new();
    store.put(put("/large", &"x".repeat(1_200_000))).await.unwrap();
    let server = TestServer::start(store);
    let short_timeout = EtcdOptions { call_timeout: Duration::from_secs(1), ..options() };
    // The 1.2 MB response takes about 1.5 s through the relay, which is longer than the call timeout.
    let (never_stall, stall_after_bytes) = (usize::MAX, 100_000);
    let slow =
        EtcdKv::connect([slow_relay(server.address, never_stall).await], short_timeout.clone()).unwrap();
    let stalling =
        EtcdKv::connect([slow_relay(server.address, stall_after_bytes).await], short_timeout).unwrap();
    let reads = async {
        tokio::join!(slow.range(RangeRequest::get("/large")), stalling.range(RangeRequest::get("/large")))
    };
    let (slow, stalled) = tokio::time::timeout(Duration::from_secs(15), reads).await.unwrap();
    assert_eq!(slow.unwrap().value.kvs[0].value.len(), 1_200_000);
    assert!(matches!(stalled, Err(KvError::Unknown(_))));
}
