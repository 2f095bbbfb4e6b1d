//! Tests the JSON gateway's unary calls, errors and browser protections. `access::gateway` tests its access control.
//!
//! Keys and values in JSON bodies are in base64: `aw==` is `k`, `dg==` is `v`, and `AA==` is the zero byte.

pub(crate) mod client;
mod streams;

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use replica::{Replica, ReplicaOptions};
use serde_json::json;
use server_runtime::{ByteSize, Shutdown};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tonic::Code;

use self::client::{Exchange, post};
use crate::http::{HttpResponse, http};
use crate::rig::{SingleReplica, get, options, within};

/// The body of a put of `k` = `v`, in base64.
const PUT: &str = r#"{"key":"aw==","value":"dg=="}"#;

/// Waits until `/metrics` has a line with all of `parts`.
async fn await_metric(addr: SocketAddr, parts: &[&str]) {
    let has = |text: String| text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
    within(&parts.join(" "), async {
        while !has(http(addr, "/metrics").await.body) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn unary_calls_have_etcds_json_and_count_as_grpc_calls() {
    let single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    // `curl -d` sends this content type. The gateway must read the body as JSON anyway.
    let form = "content-type: application/x-www-form-urlencoded\r\n";
    assert_eq!(
        Exchange::post_with_headers(addr, "kv/put", form, PUT).await.json().await.body["header"]["revision"],
        "2"
    );
    let range = Exchange::post(addr, "kv/range", r#"{"key":"aw=="}"#).await.text().await.body;
    let kv = r#"{"key":"aw==","create_revision":"2","mod_revision":"2","version":"1","value":"dg=="}"#;
    assert!(range.ends_with(&format!(r#"}},"kvs":[{kv}],"count":"1"}}"#)), "{range}");
    // The gateway accepts snake_case and camelCase names, enums by name and by number, integers with and without
    // quotes, and unknown fields. It ignores text after the JSON object.
    let txn = r#"{"compare":[{"key":"aw","target":"MOD","result":0,"modRevision":2}],"unknown":[{}],"failure":null,
        "success":[{"request_range":{"key":"aw==","limit":"1","count_only":true}}]} ignored"#;
    let txn = post(addr, "kv/txn", txn).await.body;
    assert_eq!(txn["succeeded"], json!(true));
    assert_eq!(txn["responses"][0]["response_range"]["count"], json!("1"));
    // etcd's older prefix `/v3beta` works too.
    let mut beta = Exchange::open(addr, "POST /v3beta/maintenance/status").await;
    beta.finish().await;
    let status = beta.json().await.body;
    assert_eq!(status["version"], json!("3.7.0"));
    // The gRPC response has this field, but etcd's does not, so the gateway omits it.
    assert_eq!(status.get("featureLevel"), None);
    await_metric(addr, &["grpc_server_handled_total", "\"Txn\"", "\"OK\"", "} 1"]).await;
}

#[tokio::test]
async fn errors_have_etcds_status_and_body_and_name_the_cause() {
    let single = SingleReplica::start_with(|options| options.request_bytes = ByteSize(1024)).await;
    let addr = single.replica.client_addr();
    let put_of = |base64_bytes| format!(r#"{{"key":"aw==","value":"{}"}}"#, "A".repeat(base64_bytes));
    let nested = r#"{"success":[{"request_txn":"#.repeat(5000) + "{}" + &"}]}".repeat(5000);
    // Each case: the route, the request body, and the expected HTTP status, gRPC code and part of the message.
    for (route, body, status, code, text) in [
        ("kv/put", "", 400, Code::InvalidArgument, "etcdserver: key is not provided"),
        ("kv/range", r#"{"key":"aw==","revision":9}"#, 400, Code::OutOfRange, "is a future revision"),
        ("kv/lease/revoke", r#"{"ID":"1"}"#, 404, Code::NotFound, "requested lease not found"),
        ("kv/put", r#"{"key":"!"}"#, 400, Code::InvalidArgument, "invalid PutRequest: invalid base64"),
        (
            "kv/put",
            r#"{"key":"aw==","prev_kv":true,"prevKv":null}"#,
            400,
            Code::InvalidArgument,
            "duplicate field",
        ),
        ("lease/revoke", r#"{"ID":-9223372036854775809}"#, 400, Code::InvalidArgument, "expected an integer"),
        (
            "kv/txn",
            r#"{"compare":[{"version":0,"value":""}]}"#,
            400,
            Code::InvalidArgument,
            "more than one field",
        ),
        ("kv/put", r#"{"key":"#, 400, Code::InvalidArgument, "ends inside a JSON object"),
        ("kv/put", "key=aw", 400, Code::InvalidArgument, "must be a JSON object"),
        ("kv/txn", &nested, 400, Code::InvalidArgument, "recursion limit exceeded"),
        // Three limits apply: 1024 bytes for the request, 512 KiB more for the gRPC message, and twice the message
        // limit (1,050,624 bytes) for the JSON text.
        ("kv/put", &put_of(4096), 400, Code::InvalidArgument, "etcdserver: request is too large"),
        ("kv/put", &put_of(800_000), 429, Code::ResourceExhausted, "grpc: received message larger than max"),
        ("kv/put", &put_of(1_050_624), 429, Code::ResourceExhausted, "larger than 1050624 bytes"),
        ("kv/nothing", "{}", 404, Code::NotFound, "Not Found"),
        ("", "", 404, Code::NotFound, "Not Found"),
    ] {
        let HttpResponse { status: actual_status, body: error } = post(addr, route, body).await;
        assert_eq!(actual_status, status, "{error}");
        assert_eq!(error["code"], code as i32, "{error}");
        assert!(error["message"].as_str().unwrap().contains(text), "{error}");
    }
    // Each case: the request line, extra headers, and the expected HTTP status and part of the body.
    for (line, headers, status, text) in [
        ("GET /v3/kv/range", "", 501, "Method Not Allowed"),
        ("OPTIONS /v3/kv/range", "", 200, ""),
        ("OPTIONS /health", "", 200, ""),
        // `%73` is a percent-encoded `s`.
        ("POST /v3/maintenance/%73tatus", "", 200, "version"),
        ("GET /v3/watch", "upgrade: websocket\r\n", 501, "WebSockets are not supported"),
        ("POST /v3/kv/range", "grpc-timeout: soon\r\n", 400, "invalid grpc-timeout: soon"),
        // The gateway does not forward metadata whose name starts with `grpc-`.
        ("POST /v3/maintenance/status", "grpc-metadata-grpc-encoding: unknown\r\n", 200, "version"),
    ] {
        let mut exchange = Exchange::open_with_headers(addr, line, headers).await;
        exchange.finish().await;
        let response = exchange.text().await;
        assert!(response.status == status && response.body.contains(text), "{line}: {response:?}");
    }
}

#[tokio::test]
async fn numbers_base64_paths_and_deadlines_are_read_as_in_etcd() {
    let single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    // Integers may be written as floats. The id is 2^53 + 1, which an f64 would round.
    let lease = post(addr, "lease/grant", r#"{"TTL":"3.0e1","ID":9007199254740993.0}"#).await.body;
    assert_eq!(lease["TTL"], json!("30"));
    assert_eq!(lease["ID"], json!("9007199254740993"));
    // Line breaks in base64 are ignored. `Ly9r` is the key `//k`.
    assert_eq!(post(addr, "kv/put", r#"{"key":"Ly9r","value":"dnZ2\r\ndg==\n"}"#).await.status, 200);
    assert_eq!(post(addr, "kv/range", r#"{"key":"Ly9r"}"#).await.body["kvs"][0]["value"], "dnZ2dg==");
    assert_eq!(http(addr, "/kv///k").await.status, 200, "a key may have any slashes");
    // Outside `/kv/`, a path with extra slashes or dot segments is redirected to its normal form.
    for path in ["//v3/kv/range?a", "/v3//kv/range?a", "/v3/lease/../kv/./range?a"] {
        let mut exchange = Exchange::open(addr, &format!("POST {path}")).await;
        assert!(
            exchange.status().await == 307 && exchange.head.contains("location: /v3/kv/range?a\r"),
            "{path}"
        );
    }
    // A put with a deadline of 1 ns either wins the race or fails with DeadlineExceeded.
    for _ in 0..20 {
        let HttpResponse { status, body } =
            Exchange::post_with_headers(addr, "kv/put", "grpc-timeout: 1n\r\n", PUT).await.json().await;
        let timed_out = status == 504 && body["code"] == Code::DeadlineExceeded as i32;
        assert!(status == 200 || timed_out, "{status} {body}");
    }
}

#[tokio::test]
async fn maintenance_responses_have_etcds_fields() {
    let single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    assert_eq!(
        post(addr, "maintenance/defragment", "{}").await,
        HttpResponse { status: 200, body: json!({}) }
    );
    // As in etcd, -1 means that the store was never compacted.
    assert_eq!(post(addr, "maintenance/hashkv", "{}").await.body["compact_revision"], "-1");
}

#[tokio::test]
async fn a_large_response_is_streamed_as_chunked_json() {
    let mut single = SingleReplica::start().await;
    let value = "v".repeat(400_000);
    for key in ["a", "b", "c"] {
        single.put(key, &value).await;
    }
    let txn = r#"{"success":[{"request_range":{"key":"AA==","range_end":"AA=="}}]}"#;
    let mut exchange = Exchange::post(single.replica.client_addr(), "kv/txn", txn).await;
    assert_eq!(exchange.status().await, 200);
    assert!(exchange.head.contains("transfer-encoding: chunked"));
    let txn = exchange.json().await.body;
    let range = &txn["responses"][0]["response_range"];
    assert!(range["count"] == "3" && range["kvs"][2]["value"] == BASE64.encode(value));
}

#[tokio::test]
async fn a_browser_can_use_the_gateway_only_from_an_allowed_origin() {
    let mut single = SingleReplica::start_with(|options| {
        options.security.allowed_origins = vec!["https://ops.example".into()];
        // This name passes the `Host` check, as it would after DNS rebinding on a listener that is not on loopback.
        options.security.allowed_hosts = vec!["rebound.example".into()];
    })
    .await;
    let addr = single.replica.client_addr();
    for headers in [
        "origin: https://other.example\r\ncontent-type: text/plain\r\n",
        "origin: null\r\n",
        "sec-fetch-site: cross-site\r\n",
        "host: other.example\r\n",
        "host: rebound.example\r\norigin: http://rebound.example\r\n",
    ] {
        // A rejection may close the connection, so the chunked body is appended to the headers and sent in one write.
        let request = format!("{headers}\r\n{:x}\r\n{PUT}\r\n0\r\n", PUT.len());
        let mut exchange = Exchange::open_with_headers(addr, "POST /v3/kv/put", &request).await;
        assert_eq!(exchange.status().await, 403, "{headers}");
        assert!(!exchange.head.contains("access-control-allow-origin"));
    }
    assert_eq!(get(&mut single.kv, "k").await.count, 0);
    let mut from_allowed_origin =
        Exchange::post_with_headers(addr, "kv/put", "origin: https://ops.example\r\n", PUT).await;
    assert_eq!(from_allowed_origin.status().await, 200);
    assert!(from_allowed_origin.head.contains("access-control-allow-origin: https://ops.example"));
}

#[tokio::test]
async fn the_gateway_can_be_disabled() {
    let single = SingleReplica::start_with(|options| options.json_gateway = false).await;
    let exchange = Exchange::open(single.replica.client_addr(), "POST /v3/maintenance/status").await;
    assert_eq!(exchange.text().await, HttpResponse { status: 404, body: "404 page not found\n".to_owned() });
}

#[tokio::test]
async fn a_replica_that_has_not_joined_is_unavailable() {
    let dir = TempDir::new().unwrap();
    let ports = testkit::closed_ports(3);
    let (client_port, peer_port, absent_peer) = (ports[0], ports[1], ports[2]);
    let shutdown = Shutdown::new();
    // The second member never starts, so the cluster cannot form.
    let initial = vec![format!("r1={peer_port}"), format!("r2={absent_peer}")];
    let options =
        ReplicaOptions { listen_client: client_port, listen_peer: peer_port, initial, ..options(&dir) };
    let call = async {
        while TcpStream::connect(client_port).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Exchange::open(client_port, "POST /v3/kv/range").await.json().await
    };
    tokio::select! {
        _ = Replica::start(options, None, &shutdown) => panic!("the start ended without the second member"),
        response = within("a response", call) => {
            assert_eq!(response.status, 503);
            assert_eq!(response.body["code"], Code::Unavailable as i32);
        }
    }
}
