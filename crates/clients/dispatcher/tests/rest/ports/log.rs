//! Tests the log lines of rejected clients.

use std::fs::{self, File};
use std::sync::Arc;

use serde_json::Value;
use tls_kit::Role;

use super::{TlsCluster, send};

#[tokio::test]
async fn the_node_port_logs_denials_and_failed_handshakes() {
    // The tracing subscriber is global, so the test runs in a child process, and the parent returns here.
    if !testkit::in_own_process("ports::log::the_node_port_logs_denials_and_failed_handshakes", &[]) {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let writer = Arc::new(File::options().append(true).open(log.path()).unwrap());
    tracing_subscriber::fmt().json().with_writer(writer).init();
    let cluster = TlsCluster::new();
    let port = cluster.node("n1", cluster.secured("n1", Role::Node)).await.address();
    let anonymous = cluster.pki.http_client(None);
    let url = format!("https://{port}/packages");
    // One allowed request, three denied ones, and one in plain text.
    send(cluster.client(Role::Node).get(&url)).await;
    send(anonymous.get(&url)).await;
    send(cluster.client(Role::Admin).put(&url)).await;
    send(cluster.client(Role::Node).get(&url).header("origin", "https://other.example")).await;
    send(anonymous.get(format!("http://{port}/livez"))).await;
    cluster.stop().await;

    let log = fs::read_to_string(log.path()).unwrap();
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let describe = |line: &Value| {
        assert!(line["fields"]["peer"].as_str().unwrap().starts_with("127."), "{line}");
        let fields = ["message", "listener", "user", "action", "resource"];
        fields.map(|field| line["fields"][field].as_str().unwrap()).join("|")
    };
    let audited: Vec<_> = lines.iter().filter(|line| line["target"] == "audit").map(describe).collect();
    let expected = [
        "request denied|node||GET|/packages",      // no certificate
        "request denied|node|admin|PUT|/packages", // wrong role
        "request denied|node||GET|/packages",      // foreign origin
    ];
    assert_eq!(audited, expected);
    assert_eq!(log.matches("plain text to a TLS port").count(), 1, "{log}");
}
