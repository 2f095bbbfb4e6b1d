//! Tests the HTTP/1 endpoints on the client port: health probes, `/version`, `/metrics` and `/kv`.

use std::net::SocketAddr;

use etcd_api::pb::etcdserverpb as pb;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::rig::{SingleReplica, within};

#[derive(Debug, PartialEq)]
pub(crate) struct HttpResponse<Body = String> {
    pub status: u16,
    pub body: Body,
}

/// Sends `GET path`.
pub(crate) async fn http(addr: SocketAddr, path: &str) -> HttpResponse {
    http_with(addr, path, "").await
}

/// Like [`http`], with extra headers. Each line in `headers` must end with CRLF.
pub(crate) async fn http_with(addr: SocketAddr, path: &str, headers: &str) -> HttpResponse {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept: application/openmetrics-text\r\nConnection: close\r\n{headers}\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    within("an HTTP response", stream.read_to_string(&mut response)).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split_whitespace().nth(1).unwrap().parse().unwrap();
    HttpResponse { status, body: body.to_owned() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_probes_version_and_metrics_are_served() {
    let single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    assert_eq!(http(addr, "/livez").await, HttpResponse { status: 200, body: "ok\n".to_owned() });
    assert_eq!(http(addr, "/readyz").await, HttpResponse { status: 200, body: "ok\n".to_owned() });
    assert_eq!(
        http(addr, "/health").await,
        HttpResponse { status: 200, body: r#"{"health":"true","reason":""}"#.to_owned() }
    );
    assert_eq!(http(addr, "/health?serializable=true").await.status, 200);
    let version = http(addr, "/version").await.body;
    assert_eq!(serde_json::from_str::<Value>(&version).unwrap()["etcdserver"], "3.7.0");
    assert_eq!(http(addr, "/nothing").await.status, 404);
    let HttpResponse { status, body: metrics } = http(addr, "/metrics").await;
    assert_eq!(status, 200);
    for name in ["metastore_revision 1", "metastore_raft_is_leader 1", "metastore_rpc_seconds_bucket"] {
        assert!(metrics.contains(name), "{name} is missing in\n{metrics}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kv_returns_keys_and_prefixes_as_json() {
    let mut single = SingleReplica::start().await;
    let addr = single.replica.client_addr();
    single.put("/node/a b", "text").await;
    let binary = pb::PutRequest { key: "/node/c".into(), value: vec![0xff, 0].into(), ..Default::default() };
    single.kv.put(binary).await.unwrap();
    // The key is everything after `/kv/`, so a key that starts with a slash gives two slashes.
    let response = http(addr, "/kv//node/a%20b").await;
    let one: Value = serde_json::from_str(&response.body).unwrap();
    assert_eq!(response.status, 200);
    assert_eq!(one["key"], "/node/a b");
    assert_eq!(one["value"], "text");
    assert_eq!(one["mod_revision"], 2);
    assert_eq!(one["revision"], 3);
    let page = http(addr, "/kv//node/?prefix=1&limit=1").await.body;
    let page: Value = serde_json::from_str(&page).unwrap();
    assert_eq!(page["count"], 2);
    assert_eq!(page["more"], true);
    let binary = http(addr, "/kv//node/c?serializable=1").await.body;
    assert_eq!(serde_json::from_str::<Value>(&binary).unwrap()["value_base64"], "/wA=");
    assert_eq!(
        http(addr, "/kv/none").await,
        HttpResponse { status: 404, body: "{\"error\":\"no such key\"}\n".to_owned() }
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kv_serves_no_read_during_a_corrupt_alarm() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    let mut single = SingleReplica::start().await;
    single.put("k", "v").await;
    let (addr, member_id) = (single.replica.client_addr(), single.replica.status().borrow().member_id);
    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(single.channel().await);
    for (action, expected, text) in [(Activate, 503, "corrupt cluster"), (Deactivate, 200, "\"value\":\"v\"")]
    {
        let alarm =
            pb::AlarmRequest { action: action.into(), member_id, alarm: pb::AlarmType::Corrupt.into() };
        maintenance.alarm(alarm).await.unwrap();
        for path in ["/kv/k", "/kv/k?prefix=1", "/kv/k?serializable=1"] {
            let HttpResponse { status, body } = http(addr, path).await;
            assert!(status == expected && body.contains(text), "{path}: {status} {body}");
        }
        for path in ["/health", "/readyz"] {
            assert_eq!(http(addr, path).await.status, expected, "{path}");
        }
        assert_eq!(http(addr, "/livez").await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_reference_lists_exactly_the_exported_metrics() {
    let page = include_str!("../../../../../docs/reference/metrics.md");
    let rows = page.split("## Replica").nth(1).unwrap().split("\n## ").next().unwrap();
    let name_in_row =
        |line: &str| line.strip_prefix("| `").and_then(|rest| Some(rest.split_once('`')?.0.to_owned()));
    let mut documented: Vec<_> = rows.lines().filter_map(name_in_row).collect();
    let single = SingleReplica::start().await;
    let text = http(single.replica.client_addr(), "/metrics").await.body;
    let name_in_type_line =
        |line: &str| line.strip_prefix("# TYPE ").and_then(|rest| Some(rest.split_once(' ')?.0.to_owned()));
    let mut exported: Vec<_> =
        text.lines().filter_map(name_in_type_line).filter(|name| name.starts_with("metastore_")).collect();
    // Every process exports these, so the page does not list them in the replica's section.
    let common = [
        "metastore_build",
        "metastore_clock_",
        "metastore_connections",
        "metastore_overload",
        "metastore_tls_",
    ];
    exported.retain(|name| !common.iter().any(|prefix| name.starts_with(prefix)));
    documented.sort();
    exported.sort();
    assert_eq!(documented, exported);
}
