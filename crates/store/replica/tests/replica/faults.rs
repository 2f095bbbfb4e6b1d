//! Tests what a user sees when something is wrong: a port is in use, there is no quorum, or all replicas crash at once.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use replica::{Replica, StartError};
use server_runtime::Shutdown;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::http::{HttpResponse, http};
use crate::rig::{
    SINGLE_KEY, SingleReplica, ThreeReplicas, assert_rejected, get, options, put, range, within,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_in_use_gives_a_one_line_error_with_the_address_and_the_config_key() {
    let single = SingleReplica::start().await;
    for (key, taken) in
        [("listen.client", single.replica.client_addr()), ("listen.peer", single.replica.peer_addr())]
    {
        let dir = TempDir::new().unwrap();
        let mut second = options(&dir);
        if key == "listen.client" {
            second.listen_client = taken;
        } else {
            second.listen_peer = taken;
        }
        let Err(error) = Replica::start(second, None, &Shutdown::new()).await else {
            panic!("started on {taken}")
        };
        assert!(matches!(error, StartError::Bind(_)));
        let line = error.to_string();
        assert!(line.contains(key) && line.contains(&taken.to_string()), "{line}");
        assert_eq!(line.lines().count(), 1);
        assert!(!dir.path().join("data").exists(), "the ports must be bound before any file is created");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_waits_for_its_cluster_reports_it_and_can_be_stopped() {
    let dir = TempDir::new().unwrap();
    let port = testkit::closed_port();
    let mut waiting = options(&dir);
    waiting.listen_client = port;
    waiting.node_name = "r1".to_owned();
    // Nothing listens at the second member's address, so the cluster never forms.
    waiting.initial = vec!["r1=127.0.0.1:1".to_owned(), "r2=127.0.0.1:2".to_owned()];
    waiting.advertise_peer = "127.0.0.1:1".to_owned();
    let shutdown = Shutdown::new();
    let starting = tokio::spawn({
        let shutdown = shutdown.clone();
        async move { Replica::start(waiting, None, &shutdown).await }
    });
    let listening = async {
        while tokio::net::TcpStream::connect(port).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    within("the client port", listening).await;
    assert_eq!(http(port, "/livez").await.status, 200);
    assert_eq!(
        http(port, "/readyz").await,
        HttpResponse { status: 503, body: "the replica is waiting to join its cluster\n".to_owned() }
    );
    // Connect as a load balancer would, and send only the HTTP/2 preface.
    let mut balancer = tokio::net::TcpStream::connect(port).await.unwrap();
    balancer.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let endpoint = kv_client::etcd::endpoint(&port.to_string(), &Default::default()).unwrap();
    let mut kv = KvClient::new(endpoint.connect_lazy());
    // The replica holds a call for 200 ms, in case it joins meanwhile.
    let sent_at = std::time::Instant::now();
    assert_rejected(kv.range(range("k", SINGLE_KEY)).await, Code::Unavailable, "etcdserver: no leader");
    assert!(
        sent_at.elapsed() >= std::time::Duration::from_millis(150),
        "the error must be delayed, to slow down clients that retry in a loop"
    );
    assert!(
        balancer.try_read(&mut [0]).is_err(), // There is nothing to read.
        "a load balancer must get no HTTP/2 SETTINGS before the replica joins"
    );
    shutdown.begin();
    let stopped = within("the shutdown", starting).await.unwrap();
    assert!(matches!(stopped, Err(StartError::Stopped)));
    let free = async {
        while std::net::TcpListener::bind(port).is_err() {
            tokio::task::yield_now().await;
        }
    };
    within("the port to be free again", free).await;
}

/// Sends a put that requires a leader (`hasleader`), with a timeout of 500 ms, and returns its status.
async fn put_requiring_leader(kv: &mut KvClient<Channel>) -> Status {
    let mut request = Request::new(pb::PutRequest { key: "k".into(), ..Default::default() });
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request.set_timeout(std::time::Duration::from_millis(500));
    match kv.put(request).await {
        Ok(_) => Status::ok(""),
        Err(status) => status,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_only_serializable_reads_are_served_and_no_request_hangs() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let survivor = (leader + 1) % 3;
    let mut kv = three.kv(survivor).await;
    put(&mut kv, "k", "v").await;
    for i in [leader, (leader + 2) % 3] {
        three.kill(i).await;
    }
    within("the replica to notice that it has no leader", async {
        while put_requiring_leader(&mut kv).await.message() != "etcdserver: no leader" {}
    })
    .await;
    let stale = pb::RangeRequest { serializable: true, ..range("k", SINGLE_KEY) };
    assert_eq!(within("a stale read", kv.range(stale)).await.unwrap().into_inner().count, 1);
    let addr = three.replica(survivor).client_addr();
    assert_eq!(http(addr, "/livez").await.status, 200);
    assert_eq!(http(addr, "/readyz").await.status, 503);
    let no_leader = "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n";
    assert_eq!(http(addr, "/health").await, HttpResponse { status: 503, body: no_leader.to_owned() });
    // Requests that need a quorum fail at the server's deadline.
    let mut other = kv.clone();
    let write = other.put(pb::PutRequest { key: "k".into(), ..Default::default() });
    let (read, write) =
        within("the server's deadline", async { tokio::join!(kv.range(range("k", SINGLE_KEY)), write) })
            .await;
    assert_rejected(read, Code::Unavailable, "etcdserver: request timed out");
    assert_eq!(write.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_and_leases_survive_a_crash_of_all_replicas() {
    let mut three = ThreeReplicas::start().await;
    let mut kv = three.kv(0).await;
    let mut lease = LeaseClient::new(three.channel(1).await);
    lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    let mut last = 0;
    for i in 0..100 {
        last = put(&mut kv, &format!("k{i}"), "v").await;
    }
    for replica in &mut three.replicas {
        replica.take().unwrap().abandon().await;
    }
    three.open().await;
    let mut kv = three.kv(2).await;
    let all = within("a read", kv.range(range("k", "l"))).await.unwrap().into_inner();
    assert_eq!(all.count, 100);
    assert_eq!(all.header.unwrap().revision, last);
    let mut lease = LeaseClient::new(three.channel(0).await);
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let remaining = within("a lease", lease.lease_time_to_live(request)).await.unwrap().into_inner();
    assert!(remaining.ttl > 500 && remaining.ttl <= 600, "{remaining:?}");
    assert_eq!(put(&mut kv, "k", "v").await, last + 1);
    assert_eq!(get(&mut kv, "k").await.count, 1);
}
