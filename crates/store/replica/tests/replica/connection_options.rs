//! Tests the HTTP/2 stream limit and the keep-alive options with a raw HTTP/2 client, and tests `listen.reuseport`.

use std::time::Duration;

use replica::ConnectionOptions;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use crate::rig::{SingleReplica, within};

// HTTP/2 frame types.
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

/// A raw HTTP/2 client that never acknowledges the server's settings or pings.
struct Client {
    stream: TcpStream,
    _server: SingleReplica,
}

impl Client {
    async fn connect(options: ConnectionOptions) -> Self {
        let server = SingleReplica::start_with(|all| all.connections = options).await;
        let mut stream = TcpStream::connect(server.replica.client_addr()).await.unwrap();
        // The HTTP/2 connection preface, followed by an empty SETTINGS frame.
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
        Self { stream, _server: server }
    }

    /// Returns the payload of the next frame of this type, or `None` once the connection is closed.
    async fn next(&mut self, kind: u8) -> Option<Vec<u8>> {
        let read = async {
            loop {
                // A frame header starts with a 3-byte length and the type. These frames need only two bytes of the
                // length.
                let mut header = [0; 9];
                self.stream.read_exact(&mut header).await.ok()?;
                let mut payload = vec![0; u16::from_be_bytes([header[1], header[2]]).into()];
                self.stream.read_exact(&mut payload).await.ok()?;
                if header[3] == kind {
                    return Some(payload);
                }
            }
        };
        within("a frame", read).await
    }

    async fn ping(&mut self) {
        // A PING frame: the 9-byte header and 8 arbitrary bytes.
        self.stream.write_all(b"\0\0\x08\x06\0\0\0\0\0its data").await.unwrap();
    }

    /// Returns the low byte of the server's SETTINGS_MAX_CONCURRENT_STREAMS (id 3), if the server sends that setting.
    async fn stream_limit(&mut self) -> Option<u8> {
        let settings = self.next(SETTINGS).await.unwrap();
        // Each setting has a 2-byte id and a 4-byte value.
        settings.chunks(6).find(|setting| setting[..2] == [0, 3]).map(|setting| setting[5])
    }
}

#[tokio::test]
async fn streams_and_pings_are_not_limited_by_default() {
    let mut client = Client::connect(ConnectionOptions::default()).await;
    assert_eq!(client.stream_limit().await, None);
    for _ in 0..10 {
        client.ping().await;
        assert!(client.next(PING).await.is_some());
    }
}

#[tokio::test]
async fn the_stream_limit_is_announced_and_the_third_early_ping_closes_the_connection() {
    let options = ConnectionOptions {
        max_streams: 7,
        keepalive_min_time: Duration::MAX,
        keepalive_interval: Duration::MAX,
        ..ConnectionOptions::default()
    };
    let mut client = Client::connect(options).await;
    assert_eq!(client.stream_limit().await, Some(7));
    // The first ping is never early, so the fourth ping is the third early one.
    for _ in 0..3 {
        client.ping().await;
        assert!(client.next(PING).await.is_some());
    }
    client.ping().await;
    // The payload: last stream id 0, error code 0x0b (ENHANCE_YOUR_CALM), and the debug data.
    assert_eq!(client.next(GOAWAY).await.unwrap(), b"\0\0\0\0\0\0\0\x0btoo_many_pings");
    assert_eq!(client.next(PING).await, None);
}

#[tokio::test]
async fn a_client_that_does_not_acknowledge_a_ping_is_disconnected() {
    let keepalive_interval = Duration::from_secs(1);
    let keepalive_timeout = Duration::from_millis(100);
    let options = ConnectionOptions { keepalive_interval, keepalive_timeout, ..ConnectionOptions::default() };
    let mut client = Client::connect(options).await;
    // On a busy machine the timeout may pass before the ping is written, so the test only waits for the disconnect.
    while client.next(PING).await.is_some() {}
}

#[tokio::test]
async fn another_socket_can_share_the_ports_only_with_reuse_port() {
    for reuse_port in [false, true] {
        let single = SingleReplica::start_with(|options| options.connections.reuse_port = reuse_port).await;
        for address in [single.replica.client_addr(), single.replica.peer_addr()] {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseport(true).unwrap();
            assert_eq!(socket.bind(address).is_ok(), reuse_port);
        }
    }
}
