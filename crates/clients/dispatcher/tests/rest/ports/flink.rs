//! Tests calls to a Flink cluster over TLS.

use axum::response::Redirect;
use axum::routing::get;
use axum::{Extension, Json, Router};
use http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN};
use jobmaster::{FlinkTlsOptions, NodeConfig};
use serde_json::json;
use server_runtime::serve::Peer;
use testkit::pki::{TestCert, TestPki};
use tls_kit::{ClientAuth, Role};

use super::{TlsCluster, assert_response, send};
use crate::support::disable_node;

/// Responds with the name of the client's certificate, and with Flink's CORS headers.
fn echo() -> Router {
    Router::new().fallback(|Extension(peer): Extension<Peer>| async move {
        let name = peer.identity.map_or("anonymous".to_owned(), |identity| identity.common_name.clone());
        ([(ACCESS_CONTROL_ALLOW_ORIGIN, "*"), (ACCESS_CONTROL_ALLOW_HEADERS, "*")], Json(json!(name)))
    })
}

fn tls_options(pki: &TestPki, cert: Option<TestCert>) -> FlinkTlsOptions {
    let (cert_file, key_file) = cert.map(|TestCert { cert, key }| (cert, key)).unwrap_or_default();
    FlinkTlsOptions { ca_file: pki.ca_file(), cert_file, key_file }
}

fn node_config(url: &str, flink_tls: FlinkTlsOptions) -> NodeConfig {
    NodeConfig { flink_rest: vec![url.to_owned()], flink_tls, ..NodeConfig::default() }
}

#[tokio::test]
async fn the_proxy_presents_the_flink_client_certificate_and_never_the_dispatchers_own() {
    // Flink has the cluster's CA here, so it would accept the dispatcher's own certificate.
    let cluster = TlsCluster::new();
    let pki = &cluster.pki;
    let client = cluster.client(Role::Admin);
    let url = cluster.mock(pki.options(Some(&pki.issue("flink", None))), ClientAuth::Optional, echo()).await;
    // d1 has a client certificate for Flink, d2 has only Flink's CA, and d3 has neither.
    for (name, flink_tls, status, expected) in [
        ("d1", tls_options(pki, Some(pki.issue("flink-client", None))), 200, "flink-client"),
        ("d2", tls_options(pki, None), 200, "anonymous"),
        ("d3", FlinkTlsOptions::default(), 503, "not signed by a trusted CA"),
    ] {
        let (mut options, secured) = cluster.config(name, cluster.secured(name, Role::Dispatcher));
        disable_node(&mut options);
        let config = NodeConfig { security: secured.security, ..node_config(&url, flink_tls) };
        let address = cluster.start((options, config)).await.rest_address;
        // The dispatcher proxies this route to Flink.
        let request = || client.get(format!("https://{address}/jobs/metrics"));
        assert_response(send(request()).await, status, expected);
        // The proxy removes Flink's CORS headers.
        let headers = request().send().await.unwrap().headers().clone();
        assert!(headers.keys().all(|name| !name.as_str().starts_with("access-control-")), "{headers:?}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_redirect_is_followed_with_the_certificate_only_to_configured_addresses() {
    let cluster = TlsCluster::new();
    let pki = &cluster.pki;
    let server = pki.options(Some(&pki.issue("flink", None)));
    let other = cluster.mock(server.clone(), ClientAuth::Required, echo()).await;
    let target = format!("{other}/config");
    let app = Router::new().route("/config", get(move || async move { Redirect::temporary(&target) }));
    let url = cluster.mock(server, ClientAuth::Required, app).await;
    let mut config = node_config(&url, tls_options(pki, Some(pki.issue("flink-client", None))));
    let error = config.flink_cluster().unwrap().unwrap().get("/config").await.unwrap_err().to_string();
    assert!(error.contains("not a configured https address"), "{error}");
    config.flink_rest.push(other);
    assert_eq!(config.flink_cluster().unwrap().unwrap().get("/config").await.unwrap(), "flink-client");
    cluster.stop().await;
}

#[test]
fn invalid_flink_tls_settings_are_rejected() {
    let pki = TestPki::new();
    let no_key = FlinkTlsOptions { cert_file: pki.issue("a", None).cert, ..FlinkTlsOptions::default() };
    for (url, flink_tls, expected) in [
        ("flink:8081", tls_options(&pki, None), "write it with https://"),
        ("https://flink", no_key, "engine.flink.tls.key-file must be set"),
        ("https://flink", tls_options(&pki, Some(pki.issue("n1", Some(Role::Node)))), "has the role node"),
    ] {
        let error = node_config(url, flink_tls).flink_cluster().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    // The key for Flink must not be the process's own key.
    let mut shared = node_config("https://flink", tls_options(&pki, Some(pki.issue("own", None))));
    shared.security.key_file = shared.flink_tls.key_file.clone();
    assert!(shared.flink_cluster().unwrap_err().to_string().contains("is also tls.key-file"));
}
