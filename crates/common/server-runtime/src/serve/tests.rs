//! Tests the deadlines, eviction and shutdown of served connections.

use axum::Router;
use axum::routing::{get, post};
use testkit::pace_clock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const REQUEST: &[u8] = b"GET /hello HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";

/// Starts a server with a timeout of 200 ms.
async fn start() -> (std::net::SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    start_with_timeout(Duration::from_millis(200)).await
}

/// Starts a server that admits eight connections. Returns its address, its shutdown token and its task.
async fn start_with_timeout(
    timeout: Duration,
) -> (std::net::SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let shutdown = CancellationToken::new();
    let app = Router::new().route("/hello", get(|| async { "hello" }));
    let endless = || async { Body::from_stream(futures_util::stream::pending::<io::Result<String>>()) };
    let app = app.route("/endless", get(endless)).route("/echo", post(|body: String| async { body }));
    let limiter = Limiter::with_capacity(ListenerKind::Client, 8);
    let server = tokio::spawn(serve_within(limiter, listener.into(), None, app, shutdown.clone(), timeout));
    (addr, shutdown, server)
}

async fn read_response(mut stream: TcpStream) -> String {
    let mut text = String::new();
    let reading = stream.read_to_string(&mut text);
    tokio::time::timeout(Duration::from_secs(20), reading).await.expect("the connection ends").unwrap();
    text
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_finishes_its_headers_is_disconnected_and_others_are_served() {
    pace_clock();
    let (addr, shutdown, server) = start().await;
    let mut slow = TcpStream::connect(addr).await.unwrap();
    slow.write_all(&REQUEST[..30]).await.unwrap();
    let mut other = TcpStream::connect(addr).await.unwrap();
    other.write_all(REQUEST).await.unwrap();
    assert!(read_response(other).await.ends_with("hello"));
    let response = read_response(slow).await;
    assert!(!response.contains("200 OK"), "{response}");
    shutdown.cancel();
    server.await.unwrap();
}

const KEEP_ALIVE_REQUEST: &[u8] = b"GET /hello HTTP/1.1\r\nhost: a\r\n\r\n";
/// The preface and an empty SETTINGS frame.
const HTTP2_HANDSHAKE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

async fn connect_and_send(addr: std::net::SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

/// Returns whether the server closes the connection within `time`.
async fn closes(stream: &mut TcpStream, time: Duration) -> bool {
    tokio::time::timeout(time, stream.read_to_end(&mut Vec::new())).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn silent_and_idle_connections_are_closed_except_after_an_http2_handshake() {
    pace_clock();
    let (addr, ..) = start().await;
    let mut http2 = connect_and_send(addr, HTTP2_HANDSHAKE).await;
    for sent in [b"", &HTTP2_HANDSHAKE[..1], &HTTP2_HANDSHAKE[..24], KEEP_ALIVE_REQUEST] {
        assert!(closes(&mut connect_and_send(addr, sent).await, Duration::from_secs(10)).await, "{sent:?}");
    }
    assert!(!closes(&mut http2, Duration::from_millis(50)).await);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_outlasts_a_load_balancers_timeout() {
    pace_clock();
    let (addr, ..) = start_with_timeout(IDLE_TIMEOUT).await;
    let mut stream = connect_and_send(addr, KEEP_ALIVE_REQUEST).await;
    assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
    tokio::time::advance(Duration::from_secs(601)).await;
    assert!(!closes(&mut stream, Duration::from_millis(20)).await);
    stream.write_all(REQUEST).await.unwrap();
    assert!(read_response(stream).await.contains("200 OK"));
}

#[tokio::test(start_paused = true)]
async fn a_request_body_that_stalls_is_rejected() {
    pace_clock();
    let (addr, ..) = start().await;
    let request = b"POST /echo HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 4\r\n\r\nbody";
    assert!(read_response(connect_and_send(addr, request).await).await.ends_with("body"));
    let response = read_response(connect_and_send(addr, &request[..request.len() - 1]).await).await;
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("no data for 600ms"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_request_head_sent_byte_by_byte_does_not_extend_the_deadline() {
    pace_clock();
    let (addr, ..) = start().await;
    let mut stream = connect_and_send(addr, b"GET /").await;
    for _ in 0..500 {
        if stream.write_all(b"a").await.is_err() || closes(&mut stream, Duration::from_millis(20)).await {
            return;
        }
    }
    panic!("the connection is still open");
}

#[tokio::test(start_paused = true)]
async fn leaked_connections_are_evicted_and_a_response_in_progress_is_not() {
    pace_clock();
    for leaked in [b"", &REQUEST[..30], KEEP_ALIVE_REQUEST, HTTP2_HANDSHAKE] {
        let (addr, ..) = start_with_timeout(IDLE_TIMEOUT).await;
        let mut busy = connect_and_send(addr, b"GET /endless HTTP/1.1\r\nhost: a\r\n\r\n").await;
        busy.read_u8().await.unwrap();
        let mut leaks = Vec::new();
        for _ in 0..20 {
            leaks.push(connect_and_send(addr, leaked).await);
        }
        assert!(read_response(connect_and_send(addr, REQUEST).await).await.ends_with("hello"));
        assert!(closes(&mut leaks[0], Duration::from_secs(5)).await, "{leaked:?}");
        assert!(!closes(&mut busy, Duration::from_millis(20)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn connections_made_before_the_shutdown_are_served() {
    pace_clock();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let mut already_sent = TcpStream::connect(addr).await.unwrap();
    already_sent.write_all(REQUEST).await.unwrap();
    let mut not_yet_sent = TcpStream::connect(addr).await.unwrap();
    let shutdown = CancellationToken::new();
    shutdown.cancel();
    let app = Router::new().route("/hello", get(|| async { "hello" }));
    let server = tokio::spawn(serve_with(ListenerKind::Rest, listener, None, app, shutdown));
    assert!(read_response(already_sent).await.ends_with("hello"));
    not_yet_sent.write_all(REQUEST).await.unwrap();
    assert!(read_response(not_yet_sent).await.ends_with("hello"));
    server.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn new_connections_are_refused_after_the_shutdown() {
    pace_clock();
    let (addr, shutdown, server) = start().await;
    shutdown.cancel();
    server.await.unwrap();
    assert!(TcpStream::connect(addr).await.is_err());
}
