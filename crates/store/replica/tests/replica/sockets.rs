//! Tests listening on Unix sockets: when the replica replaces or removes a socket file, what it serves there, and what
//! the member list shows.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::Path;
use std::time::Duration;

use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use kv_client::inspect::Inspect as _;
use kv_client::{EtcdKv, EtcdOptions};
use replica::{Replica, ReplicaOptions};
use server_runtime::Shutdown;
use tempfile::TempDir;
use tls_kit::Connector;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::rig::{SingleReplica, TIMEOUT, ThreeReplicas, get, options, put, within};

fn url(path: &Path) -> String {
    format!("unix://{}", path.display())
}

/// Returns client options whose connection and ping timeouts are long enough for a busy machine.
fn client_options() -> EtcdOptions {
    EtcdOptions { connect_timeout: TIMEOUT, probe_interval: TIMEOUT, ..EtcdOptions::default() }
}

/// Sends a GET with an arbitrary host name to the socket, and returns the status code.
async fn status_of(socket: &Path, path: &str) -> String {
    status_with_headers(socket, path, "").await
}

async fn status_with_headers(socket: &Path, path: &str, headers: &str) -> String {
    let (mut stream, mut response) = (UnixStream::connect(socket).await.unwrap(), String::new());
    let request = format!("GET {path} HTTP/1.1\r\nhost: store\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    within("a response", stream.read_to_string(&mut response)).await.unwrap();
    response.split(' ').nth(1).unwrap().to_owned()
}

#[tokio::test]
async fn sockets_are_served_alongside_tcp_and_shutdown_removes_only_its_own_socket_files() {
    let dir = TempDir::new().unwrap();
    let [client, metrics] = ["client", "metrics"].map(|name| dir.path().join(name));
    // Leave a stale socket file. The socket never listens, because another test's child process could briefly inherit a
    // listener.
    tokio::net::UnixSocket::new_stream().unwrap().bind(&client).unwrap();
    let mut single = SingleReplica::start_with(|options| {
        options.connections.client_sockets = vec![url(&client)];
        options.connections.metrics_sockets = vec![url(&metrics)];
    })
    .await;
    let channel = kv_client::etcd::channel(&url(&client), &client_options(), &Connector::system());
    put(&mut KvClient::new(channel.unwrap()), "k", "v").await;
    assert_eq!(get(&mut single.kv, "k").await.count, 1);
    assert_eq!(status_of(&client, "/kv/k").await, "200");
    // On a socket any host name is accepted, but the `Origin` check still applies.
    assert_eq!(status_with_headers(&client, "/kv/k", "origin: http://other.example\r\n").await, "403");
    assert_eq!(status_of(&metrics, "/metrics").await, "200");
    assert_eq!(status_of(&metrics, "/kv/k").await, "404");

    // Another listener takes over the metrics path. The shutdown must leave that file alone.
    fs::remove_file(&metrics).unwrap();
    let _successor = UnixListener::bind(&metrics).unwrap();
    single.replica.shutdown().await;
    assert!(!client.exists());
    assert!(metrics.exists());
}

/// The order is: start r0, send a write to its socket, and only then start r1, which the cluster needs to form.
#[tokio::test]
async fn a_write_that_arrives_before_the_cluster_has_formed_is_served() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let socket = dirs[0].path().join("socket");
    let peers = testkit::closed_ports(2);
    let shutdown = Shutdown::new();
    let [mut first, second] = [0, 1].map(|i| ReplicaOptions {
        listen_peer: peers[i],
        node_name: format!("r{i}"),
        initial: vec![format!("r0={}", peers[0]), format!("r1={}", peers[1])],
        ..options(&dirs[i])
    });
    first.connections.client_sockets = vec![url(&socket)];
    let write_and_start_second = async {
        while UnixStream::connect(&socket).await.is_err() {
            tokio::task::yield_now().await;
        }
        let channel = kv_client::etcd::channel(&url(&socket), &client_options(), &Connector::system());
        let mut kv = KvClient::new(channel.unwrap());
        let start_second = async {
            // Over TCP, a replica that is still joining holds a call for only 200 ms. On a socket it must wait longer.
            tokio::time::sleep(Duration::from_millis(300)).await;
            Replica::start(second, None, &shutdown).await
        };
        let (_revision, second_replica) = tokio::join!(put(&mut kv, "k", "v"), start_second);
        second_replica
    };
    let both =
        Box::pin(async { tokio::join!(Replica::start(first, None, &shutdown), write_and_start_second) });
    let (first, second) = within("the cluster", both).await;
    first.unwrap().abandon().await;
    second.unwrap().abandon().await;
}

/// gRPC's C library sends the socket's percent-encoded path as the `:authority`, which the `h2` crate would reject.
#[tokio::test]
async fn a_percent_encoded_path_is_accepted_as_the_authority() {
    let dir = TempDir::new().unwrap();
    let socket = dir.path().join("socket");
    let _single =
        SingleReplica::start_with(|options| options.connections.client_sockets = vec![url(&socket)]).await;
    let mut stream = UnixStream::connect(&socket).await.unwrap();
    // `GET /livez`, with the headers encoded as by gRPC's C library.
    let block = b"@\x05:path\x06/livez@\x0a:authority\x07run%2Fa\x82\x86";
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    // The frame header: a 3-byte length, type 1 (HEADERS), flags 5 (END_STREAM and END_HEADERS), and stream id 1.
    let frame_header = [0, 0, block.len() as u8, 1, 5, 0, 0, 0, 1];
    let request = [&preface[..], &frame_header, block].concat();
    stream.write_all(&request).await.unwrap();
    // Skip frames until one belongs to stream 1. In a frame header, byte 2 is the low byte of the length, byte 3 is the
    // type, and byte 8 is the low byte of the stream id.
    let mut header = [0; 9];
    while header[8] != 1 {
        within("a frame", stream.read_exact(&mut header)).await.unwrap();
        stream.read_exact(&mut vec![0; header[2].into()]).await.unwrap();
    }
    assert_eq!(header[3], 1, "the response starts with HEADERS, not with RST_STREAM");
}

#[tokio::test]
async fn a_start_fails_rather_than_remove_a_live_socket_or_another_file() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name);
    let _live = (UnixListener::bind(path("live")).unwrap(), UnixDatagram::bind(path("datagram")).unwrap());
    fs::write(path("file"), "data").unwrap();
    fs::create_dir(path("directory")).unwrap();
    drop(UnixListener::bind(path("stale")).unwrap());
    symlink(path("stale"), path("link")).unwrap();
    for (name, expected) in [
        ("live", "the socket is in use"),
        ("datagram", "may be in use"),
        ("file", "is not a socket"),
        ("directory", "is not a socket"),
        ("link", "is not a socket"),
        ("missing/socket", "the directory does not exist"),
        (&"x".repeat(108), "the limit is 107"),
    ] {
        let mut options = options(&dir);
        options.connections.client_sockets = vec![url(&path("first")), url(&path(name))];
        let error = Replica::start(options, None, &Shutdown::new()).await.err().expect(name).to_string();
        assert!(error.starts_with("listen.client-sockets: ") && error.contains(expected), "{error}");
        // Only the six entries from above exist: the failed start has also removed its socket `first`.
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 6, "{name}");
    }
}

#[test]
fn invalid_socket_settings_are_rejected() {
    let error = |change: fn(&mut ReplicaOptions)| {
        let mut options = ReplicaOptions::default();
        change(&mut options);
        options.check().unwrap_err().to_string()
    };
    assert!(
        error(|options| options.connections.client_tcp = false).contains("listen.client-sockets is empty")
    );
    assert!(
        error(|options| options.connections.client_sockets = vec!["/a".into()])
            .contains("expected unix://PATH")
    );
    assert!(
        error(|options| options.connections.metrics_sockets = vec!["unixs://a".into()])
            .contains("tls.cert-file")
    );
    assert!(
        error(|options| options.advertise_peer = "unix://a:1".into())
            .contains("peers cannot use Unix sockets")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_does_not_mistake_its_hosts_socket_for_that_of_another_member() {
    let dir = TempDir::new().unwrap();
    let socket = url(&dir.path().join("socket"));
    // All advertise one path, as members on different hosts would. Only r1 listens on it, and r3 also advertises TCP.
    let three = ThreeReplicas::start_with(|index, options| {
        if index == 0 {
            options.connections.client_sockets.push(socket.clone());
        }
        options.advertise_client =
            if index == 2 { format!("{socket},{}", options.listen_client) } else { socket.clone() };
    })
    .await;
    let mut status = three.replica(0).status();
    let is_complete = |status: &consensus::RaftStatus| {
        status.members.iter().filter(|entry| entry.member.client_addr.starts_with(&socket)).count() == 3
    };
    within("the member list", status.wait_for(is_complete)).await.map(drop).unwrap();
    let mut members = EtcdKv::connect([&socket], client_options()).unwrap().members(TIMEOUT).await.unwrap();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    // The client reaches r1 on the socket and r3 over TCP. For r2 it notices that the socket leads to another member.
    assert_eq!(members[0].url.as_ref(), Some(&socket));
    assert!(members[0].status.is_ok() && members[2].status.is_ok(), "{members:?}");
    assert!(members[1].status.as_ref().unwrap_err().contains("belongs to member"), "{members:?}");
}
