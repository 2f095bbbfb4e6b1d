//! Tests the log lines of rejected clients.

use std::fs::{self, File};
use std::sync::Arc;

use serde_json::Value;
use tls_kit::Role;

use super::{Site, send};

#[tokio::test]
async fn the_node_port_logs_denials_and_failed_handshakes() {
    // The tracing subscriber is global, so the test needs its own process.
    if !testkit::in_own_process("ports::log::the_node_port_logs_denials_and_failed_handshakes", &[]) {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let writer = Arc::new(File::options().append(true).open(log.path()).unwrap());
    tracing_subscriber::fmt().json().with_writer(writer).init();
    let site = Site::new();
    let port = site.node("n1", site.secured("n1", Role::Node)).await.address();
    let anonymous = site.pki.http_client(None);
    let url = format!("https://{port}/packages");
    send(site.client(Role::Node).get(&url)).await;
    send(anonymous.get(&url)).await;
    send(site.client(Role::Admin).put(&url)).await;
    send(site.client(Role::Node).get(&url).header("origin", "https://other.example")).await;
    send(anonymous.get(format!("http://{port}/livez"))).await;
    site.stop().await;

    let log = fs::read_to_string(log.path()).unwrap();
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let describe = |line: &Value| {
        assert!(line["fields"]["peer"].as_str().unwrap().starts_with("127."), "{line}");
        let fields = ["message", "listener", "user", "action", "resource"];
        fields.map(|field| line["fields"][field].as_str().unwrap()).join("|")
    };
    let audited: Vec<_> = lines.iter().filter(|line| line["target"] == "audit").map(describe).collect();
    let expected =
        ["|GET", "admin|PUT", "|GET"].map(|request| format!("request denied|node|{request}|/packages"));
    assert_eq!(audited, expected);
    assert_eq!(log.matches("plain text to a TLS port").count(), 1, "{log}");
}
