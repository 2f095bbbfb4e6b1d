//! Tests the deadlines, eviction and shutdown of served connections.

use axum::Router;
use axum::routing::{get, post};
use testkit::pace_clock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;

const REQUEST: &[u8] = b"GET /hello HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";

async fn started() -> (std::net::SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    started_with(Duration::from_millis(200)).await
}

/// A server that admits eight connections.
async fn started_with(
    timeout: Duration,
) -> (std::net::SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, end) = (listener.local_addr().unwrap(), CancellationToken::new());
    let app = Router::new().route("/hello", get(|| async { "hello" }));
    let endless = || async { Body::from_stream(futures_util::stream::pending::<io::Result<String>>()) };
    let app = app.route("/endless", get(endless)).route("/echo", post(|body: String| async { body }));
    let limiter = Limiter::with_capacity(ListenerKind::Client, 8);
    let served = tokio::spawn(serve_within(limiter, listener, None, app, end.clone(), timeout));
    (addr, end, served)
}

async fn reply(mut stream: TcpStream) -> String {
    let mut reply = String::new();
    let reading = stream.read_to_string(&mut reply);
    tokio::time::timeout(Duration::from_secs(20), reading).await.expect("the connection ends").unwrap();
    reply
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_ends_its_headers_is_let_go_and_others_are_answered() {
    pace_clock();
    let (addr, end, served) = started().await;
    let mut slow = TcpStream::connect(addr).await.unwrap();
    slow.write_all(&REQUEST[..30]).await.unwrap();
    let mut other = TcpStream::connect(addr).await.unwrap();
    other.write_all(REQUEST).await.unwrap();
    assert!(reply(other).await.ends_with("hello"));
    let said = reply(slow).await;
    assert!(!said.contains("200 OK"), "{said}");
    end.cancel();
    served.await.unwrap();
}

const KEEP_ALIVE_REQUEST: &[u8] = b"GET /hello HTTP/1.1\r\nhost: a\r\n\r\n";
/// The preface and an empty SETTINGS frame.
const HTTP2_HANDSHAKE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

async fn sending(addr: std::net::SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

/// Whether the server closes the connection within `time`.
async fn closes(stream: &mut TcpStream, time: Duration) -> bool {
    tokio::time::timeout(time, stream.read_to_end(&mut Vec::new())).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn silent_and_idle_connections_are_closed_except_after_an_http2_handshake() {
    pace_clock();
    let (addr, ..) = started().await;
    let mut http2 = sending(addr, HTTP2_HANDSHAKE).await;
    for sent in [b"", &HTTP2_HANDSHAKE[..1], &HTTP2_HANDSHAKE[..24], KEEP_ALIVE_REQUEST] {
        assert!(closes(&mut sending(addr, sent).await, Duration::from_secs(10)).await, "{sent:?}");
    }
    assert!(!closes(&mut http2, Duration::from_millis(50)).await);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_outlasts_a_load_balancers_timeout() {
    pace_clock();
    let (addr, ..) = started_with(IDLE_TIMEOUT).await;
    let mut stream = sending(addr, KEEP_ALIVE_REQUEST).await;
    assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
    tokio::time::advance(Duration::from_secs(601)).await;
    assert!(!closes(&mut stream, Duration::from_millis(20)).await);
    stream.write_all(REQUEST).await.unwrap();
    assert!(reply(stream).await.contains("200 OK"));
}

#[tokio::test(start_paused = true)]
async fn a_request_body_that_stalls_is_rejected() {
    pace_clock();
    let (addr, ..) = started().await;
    let request = b"POST /echo HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 4\r\n\r\nbody";
    assert!(reply(sending(addr, request).await).await.ends_with("body"));
    let response = reply(sending(addr, &request[..request.len() - 1]).await).await;
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("no data for 600ms"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_dripping_request_head_does_not_extend_the_deadline() {
    pace_clock();
    let (addr, ..) = started().await;
    let mut stream = sending(addr, b"GET /").await;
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
        let (addr, ..) = started_with(IDLE_TIMEOUT).await;
        let mut busy = sending(addr, b"GET /endless HTTP/1.1\r\nhost: a\r\n\r\n").await;
        busy.read_u8().await.unwrap();
        let mut leaks = Vec::new();
        for _ in 0..20 {
            leaks.push(sending(addr, leaked).await);
        }
        assert!(reply(sending(addr, REQUEST).await).await.ends_with("hello"));
        assert!(closes(&mut leaks[0], Duration::from_secs(5)).await, "{leaked:?}");
        assert!(!closes(&mut busy, Duration::from_millis(20)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn who_has_connected_before_the_end_is_answered() {
    pace_clock();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let mut asked = TcpStream::connect(addr).await.unwrap();
    asked.write_all(REQUEST).await.unwrap();
    let mut about_to_ask = TcpStream::connect(addr).await.unwrap();
    let end = CancellationToken::new();
    end.cancel();
    let app = Router::new().route("/hello", get(|| async { "hello" }));
    let served = tokio::spawn(serve_with(ListenerKind::Rest, listener, None, app, end));
    assert!(reply(asked).await.ends_with("hello"));
    about_to_ask.write_all(REQUEST).await.unwrap();
    assert!(reply(about_to_ask).await.ends_with("hello"));
    served.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn after_the_end_nobody_connects() {
    pace_clock();
    let (addr, end, served) = started().await;
    end.cancel();
    served.await.unwrap();
    assert!(TcpStream::connect(addr).await.is_err());
}
