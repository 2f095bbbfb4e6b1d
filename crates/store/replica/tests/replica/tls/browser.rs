//! Tests the `Origin` and `Host` checks that protect the client and metrics ports from requests by foreign web pages.

use super::{PLAINTEXT, http};
use crate::rig::SingleReplica;

#[tokio::test]
async fn foreign_origins_and_hosts_are_rejected_unless_allowed() {
    let metrics = testkit::closed_ports(1);
    let single = SingleReplica::start_with(|options| {
        options.listen_metrics = metrics.clone();
        options.advertise_client = "store.example".into();
        options.security.allowed_origins = vec!["https://ops.example".into()];
        options.security.allowed_hosts = vec!["proxy.example".into()];
    })
    .await;
    let cors = "access-control-allow-origin: https://ops.example";
    for addr in [single.replica.client_addr(), metrics[0]] {
        // `text` must occur in the response: a rejection names the config key that would allow the request.
        for (method, headers, status, text) in [
            ("GET", "host: localhost:2379", "200", ""),
            ("GET", "host: store.example", "200", ""),
            ("GET", "host: proxy.example", "200", ""),
            ("GET", "host: other.example", "403", "http.allowed-hosts"),
            ("POST", "host: localhost\r\norigin: https://other.example", "403", "http.allowed-origins"),
            ("GET", "host: localhost\r\nsec-fetch-site: cross-site", "403", "http.allowed-origins"),
            ("GET", "host: localhost\r\norigin: https://ops.example", "200", cors),
            (
                "OPTIONS",
                "host: localhost\r\norigin: https://ops.example\r\naccess-control-request-method: GET",
                "204",
                cors,
            ),
        ] {
            let response = http(addr, PLAINTEXT, &format!("{method} /livez"), headers).await;
            assert_eq!(response.split(' ').nth(1), Some(status), "{headers}: {response}");
            assert!(response.contains(text), "{headers}: {response}");
            // Only an allowed origin gets a CORS header.
            assert_eq!(response.contains("access-control-allow-origin"), text == cors, "{headers}");
        }
    }
}
