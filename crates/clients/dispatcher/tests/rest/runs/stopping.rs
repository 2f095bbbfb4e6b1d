//! Tests the graceful shutdown of a dispatcher: it completes the requests in flight, and another dispatcher adopts its
//! runs immediately.

use std::sync::Arc;
use std::time::Duration;

use dispatcher::DispatcherOptions;
use serde_json::json;
use server_runtime::Shutdown;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::fake_node::{BLOCKS_IN_MAIN, FINISHES, IGNORES_CANCEL, run_body};
use crate::support::{Cluster, D1, D2, Slots, WAIT_TIMEOUT};

/// The time allowed for a shutdown, which is generous for slow machines.
const GRACE: Duration = Duration::from_secs(30);
/// The result of a shutdown in which every task has ended in time.
const NO_UNFINISHED_TASKS: [&str; 0] = [];

/// Starts two dispatchers. The first accepts one submission at a time, and the returned handle stops only that one.
async fn start_two() -> (Cluster, Shutdown) {
    let mut cluster = Cluster::without_dispatchers();
    let (all, first) = (cluster.shutdown.clone(), Shutdown::new());
    // A dispatcher gets the handle that the cluster has when it is added.
    cluster.shutdown = first.clone();
    let kv = Arc::new(cluster.kv.clone());
    cluster.add_dispatcher_with(kv, first_options).await;
    cluster.shutdown = all;
    cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
    (cluster, first)
}

/// Like [`start_two`], but the first dispatcher also runs a node in the returned directory.
async fn start_two_with_first_hosting() -> (Cluster, Shutdown, tempfile::TempDir) {
    let mut cluster = Cluster::without_dispatchers();
    let (all, first) = (cluster.shutdown.clone(), Shutdown::new());
    // A dispatcher gets the handle that the cluster has when it is added.
    cluster.shutdown = first.clone();
    let directory = cluster.add_hosting_dispatcher_with("d1", first_options).await;
    cluster.shutdown = all;
    cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
    (cluster, first, directory)
}

fn first_options(options: &mut DispatcherOptions) {
    options.run_submit_concurrent = 1;
    // The lease outlasts the test, so a run can move only if the dispatcher releases it.
    options.lease = Duration::from_secs(120);
}

/// Sends the headers and the start of a request's body to the first dispatcher.
async fn begin_request(cluster: &Cluster, head: &str, half: &str) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.dispatchers[0].rest_address).await.unwrap();
    stream.write_all(format!("{head}\r\nhost: localhost\r\n\r\n{half}").as_bytes()).await.unwrap();
    stream
}

/// Waits until the first dispatcher is reading a submission, which shows when it rejects another one with 503.
async fn until_submission_in_flight(cluster: &Cluster) {
    // The probe has an invalid body, so it never creates a run.
    let full = || async { cluster.post(D1, "/run-async", "nonsense").await.status == 503 };
    cluster.until_true(full).await;
}

/// Adds a node, and then calls [`send_half`].
async fn add_node_and_send_half(cluster: &Cluster) -> (TcpStream, String) {
    cluster.add_fake_node("n1", Slots(1)).await;
    send_half(cluster).await
}

/// Sends half of the POST of run T1, and waits until the first dispatcher is reading it. Returns the connection and the
/// rest of the body.
async fn send_half(cluster: &Cluster) -> (TcpStream, String) {
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    let (half, rest) = body.split_at(20);
    let head = format!("POST /run-async HTTP/1.1\r\ncontent-length: {}", body.len());
    let stream = begin_request(cluster, &head, half).await;
    until_submission_in_flight(cluster).await;
    (stream, rest.to_owned())
}

async fn read_all(mut stream: TcpStream) -> String {
    let mut text = String::new();
    timeout(WAIT_TIMEOUT, stream.read_to_string(&mut text))
        .await
        .expect("the dispatcher responds and closes the connection")
        .unwrap();
    text
}

async fn until_connections_refused(cluster: &Cluster) {
    let address = cluster.dispatchers[0].rest_address;
    cluster.until_true(|| async { TcpStream::connect(address).await.is_err() }).await;
}

/// A stopping dispatcher admits a POST that is in flight under its current registration, and another one adopts the run.
#[tokio::test]
async fn a_request_in_flight_completes_and_its_run_continues_on_another_dispatcher() {
    let (cluster, first) = start_two().await;
    let sent = add_node_and_send_half(&cluster).await;
    stop_and_complete_request(&cluster, first, sent).await;
    assert_run_completes_elsewhere(cluster).await;
}

/// A dispatcher that embeds a node shares one registration with its node.
#[tokio::test]
async fn a_request_in_flight_also_completes_on_a_hosting_dispatcher() {
    let (cluster, first, _directory) = start_two_with_first_hosting().await;
    // Add the fake node only later. The dispatcher's own node must store the JAR, because it cannot fetch from a fake
    // one.
    let sent = send_half(&cluster).await;
    stop_and_complete_request(&cluster, first, sent).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    assert_run_completes_elsewhere(cluster).await;
}

/// Starts the shutdown, sends the rest of the request, and checks that it succeeds before the lease is revoked.
async fn stop_and_complete_request(
    cluster: &Cluster,
    first: Shutdown,
    (mut stream, rest): (TcpStream, String),
) {
    let stopping = tokio::spawn({
        let first = first.clone();
        async move { first.finish(GRACE).await }
    });
    until_connections_refused(cluster).await;
    let session = cluster.dispatchers[0].session.borrow().clone().expect("still registered");
    // The dispatcher keeps its lease while the request is in flight. `keep_alive` returns false once a lease is gone.
    let lease_revoked = cluster.until_true(|| async { !cluster.kv.keep_alive(session.lease) });
    assert!(timeout(Duration::from_millis(300), lease_revoked).await.is_err());
    stream.write_all(rest.as_bytes()).await.unwrap();
    let response = read_all(stream).await;
    assert!(
        response.starts_with("HTTP/1.1 200 OK") && response.contains(r#"{"request-id":"T1"}"#),
        "{response}"
    );
    assert_eq!(stopping.await.unwrap(), NO_UNFINISHED_TASKS);
    assert!(!cluster.kv.keep_alive(session.lease), "the lease must be revoked");
}

async fn assert_run_completes_elsewhere(cluster: Cluster) {
    assert_eq!(cluster.until_completed(D2, "T1").await.json["run"]["accepted-by"], "d1");
    cluster.stop().await;
}

/// The body arrives after the dispatcher has revoked its lease. The client is asked to retry, and no run is stored.
#[tokio::test]
async fn a_request_that_outlasts_the_shutdown_gets_503() {
    let (cluster, first) = start_two().await;
    let (mut stream, rest) = add_node_and_send_half(&cluster).await;
    let session = cluster.dispatchers[0].session.borrow().clone().expect("registered");
    // Start the shutdown, and hold back the rest of the body until the lease is revoked.
    first.begin();
    cluster.until_true(|| async { !cluster.kv.keep_alive(session.lease) }).await;
    stream.write_all(rest.as_bytes()).await.unwrap();
    let response = read_all(stream).await;
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("retry-after: 1"), "{response}");
    assert_eq!(cluster.get(D2, "/run-async/T1").await.status, 404);
    cluster.stop().await;
}

/// Another dispatcher adopts a stopping dispatcher's run without waiting for the lease to expire, and reports its result.
#[tokio::test]
async fn the_runs_of_a_stopped_dispatcher_are_adopted_immediately_and_complete() {
    let (cluster, first) = start_two().await;
    cluster.add_fake_node("n1", Slots(0)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": FINISHES }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    assert_eq!(cluster.get(D2, "/run-async/T1").await.json["run"]["owner"], "d1");
    assert_eq!(first.finish(GRACE).await, NO_UNFINISHED_TASKS);
    let is_adopted = || async {
        let run = cluster.get(D2, "/run-async/T1").await;
        run.json["run"]["owner"] == "d2"
    };
    cluster.until_true(is_adopted).await;
    cluster.add_fake_node("n2", Slots(1)).await;
    cluster.until_completed(D2, "T1").await;
    cluster.stop().await;
}

/// The shutdown does not wait for long polls or synchronous runs. They return the current state.
#[tokio::test]
async fn a_shutdown_ends_long_polls_and_synchronous_runs() {
    let (cluster, first) = start_two().await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": IGNORES_CANCEL }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    let close = "HTTP/1.1\r\nconnection: close";
    let poll = begin_request(&cluster, &format!("GET /run-async/T1?wait=60s {close}"), "").await;
    let body = run_body(BLOCKS_IN_MAIN);
    let head = format!("POST /jars/{jar}/run {close}\r\ncontent-length: {}", body.len());
    let sync = begin_request(&cluster, &head, &body).await;
    cluster.until_true(|| async { node.starts() == 2 }).await;
    first.begin();
    let poll = read_all(poll).await;
    assert!(poll.starts_with("HTTP/1.1 200 OK") && poll.contains("IN_PROGRESS"), "{poll}");
    let sync = read_all(sync).await;
    assert!(sync.starts_with("HTTP/1.1 504") && sync.contains("the run continues"), "{sync}");
    assert_eq!(first.finish(GRACE).await, NO_UNFINISHED_TASKS);
    cluster.stop().await;
}
