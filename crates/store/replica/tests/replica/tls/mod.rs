//! Tests TLS and browser protections on a replica's ports. This file holds the shared helpers.

mod browser;
mod config;
mod members;
mod ports;

use std::io;
use std::net::SocketAddr;

use consensus::RaftStatus;
use replica::{Replica, ReplicaOptions};
use server_runtime::Shutdown;
use testkit::pki::{TestCert, TestPki};
use tls_kit::Connector;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::rig::within;

/// The purposes of a peer connection, as numbered on the wire.
const CALLS: u32 = 0;
const CHECKPOINT: u32 = 1;
const FETCH_CHECKPOINT: u32 = 2;
const DISCOVERY: u32 = 3;

type Stream = Box<dyn consensus::Connection>;

/// Configures the replica with `cert`, and with the CA and the revocation list of `pki`.
fn use_files(options: &mut ReplicaOptions, pki: &TestPki, cert: &TestCert) {
    let security = &mut options.security;
    security.cert_file = cert.cert.clone();
    security.key_file = cert.key.clone();
    security.ca_file = pki.ca_file();
    security.crl_file = pki.crl_file();
}

async fn start(options: &ReplicaOptions) -> Replica {
    let replica = within("the replica to start", Replica::start(options.clone(), None, &Shutdown::new()))
        .await
        .unwrap();
    within("a leader", replica.ready()).await;
    replica
}

/// Connects in plain text if there is no `connector`.
async fn connect(addr: SocketAddr, connector: Option<&Connector>) -> io::Result<Stream> {
    let stream = TcpStream::connect(addr).await?;
    Ok(match connector {
        Some(connector) => Box::new(connector.connect("localhost", &[], stream).await?),
        None => Box::new(stream),
    })
}

/// The `connector` of a caller that does not use TLS.
const PLAINTEXT: Option<&Connector> = None;

/// Sends a request without a body, and returns the whole response or the error.
async fn http(addr: SocketAddr, connector: Option<&Connector>, line: &str, headers: &str) -> String {
    let exchange = async {
        let (mut stream, mut response) = (connect(addr, connector).await?, String::new());
        stream
            .write_all(format!("{line} HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n").as_bytes())
            .await?;
        stream.flush().await?;
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    within("a response", exchange).await.unwrap_or_else(|error| error.to_string())
}

async fn serves_http(addr: SocketAddr, connector: Option<&Connector>) -> bool {
    http(addr, connector, "GET /livez", "host: localhost").await.starts_with("HTTP/1.1 200")
}

/// Sends a hello, the first message of a peer connection, as member `from`.
/// Returns the connection if the replica accepts it.
async fn hello(replica: &Replica, connector: Option<&Connector>, purpose: u32, from: u64) -> Option<Stream> {
    let RaftStatus { cluster_id, member_id, .. } = replica.status().borrow().clone();
    let protocol_version = match purpose {
        CHECKPOINT | FETCH_CHECKPOINT => 3,
        DISCOVERY => 4,
        _ => 1,
    };
    let (magic, cluster_name) = (0x4d53_5052, b"metastore");
    let mut head = [magic, protocol_version, purpose].map(u32::to_le_bytes).concat();
    head.extend([cluster_id, cluster_name.len() as u64].map(u64::to_le_bytes).concat());
    head.extend(cluster_name);
    head.extend([from, member_id].map(u64::to_le_bytes).concat());
    // A frame is the length of its body, the body's checksum, and the body. The body is the length of the head, and
    // the head.
    let body = [&(head.len() as u32).to_le_bytes()[..], &head].concat();
    let frame = [&(body.len() as u32).to_le_bytes()[..], &crc32c(&body).to_le_bytes(), &body].concat();
    let exchange = async {
        let (mut stream, mut response) = (connect(replica.peer_addr(), connector).await.ok()?, [0xff; 16]);
        stream.write_all(&frame).await.ok()?;
        stream.flush().await.ok()?;
        stream.read_exact(&mut response).await.ok()?;
        // After the 8-byte frame header, an acceptance has a head of length 4 that holds the variant number 0.
        (response[8..] == [4, 0, 0, 0, 0, 0, 0, 0]).then_some(stream)
    };
    within("a response to the hello", exchange).await
}

async fn serves_peer(replica: &Replica, connector: Option<&Connector>) -> bool {
    let any_member_id = 1;
    hello(replica, connector, DISCOVERY, any_member_id).await.is_some()
}

fn crc32c(bytes: &[u8]) -> u32 {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ POLYNOMIAL } else { crc >> 1 };
        }
    }
    !crc
}
