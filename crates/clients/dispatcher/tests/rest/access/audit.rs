//! Tests the audit log, and that no token reaches a log, an error or a metric.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures_util::stream;
use serde_json::{Value, json};
use server_runtime::serve::Peer;
use tokio::sync::oneshot;

use super::secured::{ANONYMOUS, SecuredCluster, TOO_MANY_SLOTS, assert_ok};
use crate::support::hello_jar;

#[tokio::test]
async fn each_change_and_each_denial_is_one_line_without_a_token() {
    // The tracing subscriber is global, so the test runs in a child process, and the parent returns here.
    if !testkit::in_own_process("access::audit::each_change_and_each_denial_is_one_line_without_a_token", &[])
    {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let writer = Arc::new(File::options().append(true).open(log.path()).unwrap());
    tracing_subscriber::fmt().json().with_max_level(tracing::Level::TRACE).with_writer(writer).init();
    let cluster = SecuredCluster::start().await;
    let token = cluster.token("alice").to_owned();

    // Send allowed and denied requests, some with the token in the wrong place, and one that the client abandons.
    let jar = cluster.upload("alice").await;
    cluster.submit("alice", "t", &jar, json!({})).await;
    // An allowed read gets no audit line.
    cluster.call("viewer", "GET /run-async/t").await;
    cluster.call("bob", "DELETE /run-async/t").await;
    cluster.submit("bob", "t", &jar, json!({})).await;
    // The audit line must have the connection's address, not `X-Forwarded-For`, and no token from the path or the query.
    let peer = Peer { address: Some("127.0.0.2:7".parse().unwrap()), ..Peer::default() };
    let misplaced = cluster.request(ANONYMOUS, &format!("GET /jobs/{token}?access_token={token}&mode=x"));
    let mut shown =
        cluster.send(misplaced.header("x-forwarded-for", "127.0.0.9").extension(peer), ()).await.text;
    let invalid_token = format!("{token}0");
    shown += &cluster.call(&invalid_token, "GET /jobs").await.text;
    // Drop a request as soon as the handler starts to read its body, which never arrives.
    let (started, has_started) = oneshot::channel();
    let stalled = stream::once(async move {
        started.send(()).unwrap();
        std::future::pending::<std::io::Result<String>>().await
    });
    tokio::select! {
        _ = cluster.send(cluster.request("alice", "POST /run-async"), Body::from_stream(stalled)) => panic!("no body was sent"),
        _ = has_started => {}
    }
    shown += &cluster.call("viewer", "GET /metrics").await.text;
    cluster.stop().await;

    // No response and no log line contains the token, and the audit log has exactly the expected lines.
    let log = fs::read_to_string(log.path()).unwrap();
    let token_secret = &token["mst_".len()..];
    assert!(!(shown + &log).contains(token_secret));
    assert!(!log.contains("sesame"), "the log contains the password of a submitted run");
    let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let describe = |line: Value| {
        let fields = ["message", "user", "action", "resource", "peer", "detail"];
        fields.map(|field| line["fields"][field].as_str().unwrap_or("-").to_owned()).join("|")
    };
    let lines: Vec<_> = lines.filter(|line| line["target"] == "audit").map(describe).collect();
    let expected = [
        &format!("request allowed|alice|POST|/jars/upload|-|200 OK: JAR {jar}"),
        "request allowed|alice|POST|/run-async|-|200 OK: run t, job ",
        "request denied|bob|DELETE|/run-async/t|-|403 Forbidden: run t belongs to user alice",
        "request denied|bob|POST|/run-async|-|403 Forbidden: run t belongs to user alice",
        "request denied||GET|/jobs/mst_***?mode=x|127.0.0.2:7|401 Unauthorized: authentication required",
        "request denied||GET|/jobs|-|401 Unauthorized: the token is invalid",
        "request allowed|alice|POST|/run-async|-|outcome unknown",
    ];
    let matches = lines.len() == expected.len()
        && lines.iter().zip(expected).all(|(line, start)| line.starts_with(start));
    assert!(matches, "{lines:#?}");
}

#[tokio::test]
async fn the_line_of_a_run_names_its_user_and_its_code() {
    if !testkit::in_own_process("access::audit::the_line_of_a_run_names_its_user_and_its_code", &[]) {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let writer = Arc::new(File::options().append(true).open(log.path()).unwrap());
    tracing_subscriber::fmt().json().with_writer(writer).init();
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    assert_ok(&cluster.send_file("alice", "PUT /icp/lib/1.0.0", "a.txt", b"one").await);
    let package = cluster.call("alice", "GET /icp/lib/1.0.0").await.json["digest"].take();
    let code = format!("hello.jar@{}, lib:1.0.0@{}", blake3::hash(&hello_jar()), package.as_str().unwrap());

    // The second request is a retry.
    for _ in 0..2 {
        assert_ok(&cluster.submit("alice", "t", &jar, json!({ "packages": ["lib"] })).await);
    }
    let run = json!({
        "jarId": jar, "packages": ["lib"], "parallelism": TOO_MANY_SLOTS, "flinkConfiguration": { "engine": "process" },
    });
    assert_ok(
        &cluster.send_json("alice", "PUT /schedules/a", &json!({ "cron": "@yearly", "run": run })).await,
    );
    assert_ok(&cluster.call("admin", "POST /schedules/a/trigger?at=2026-01-01").await);

    let lines = || {
        let log = fs::read_to_string(log.path()).unwrap();
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let describe = |line: Value| {
            let fields = ["user", "action", "resource", "code", "detail"];
            fields.map(|field| line["fields"][field].as_str().unwrap_or("-").to_owned()).join("|")
        };
        lines.filter(|line| line["target"] == "audit").map(describe).collect::<Vec<_>>()
    };
    for (start, count) in [
        (format!("alice|POST|/run-async|{code}|200 OK: run t, job "), 2),
        ("admin|POST|/schedules/a/trigger|-|200 OK: run a-20260101T000000Z".to_owned(), 1),
        (format!("admin|RUN|/schedules/a|{code}|run a-20260101T000000Z"), 1),
    ] {
        // The reconciler may be the one that admits the schedule's run.
        testkit::eventually_async(Duration::from_secs(60), &start, || async {
            let lines = lines();
            let found = lines.iter().filter(|line| line.starts_with(&start)).count();
            if found == count { Ok(()) } else { Err(lines.join("\n")) }
        })
        .await;
    }
    cluster.stop().await;
}
