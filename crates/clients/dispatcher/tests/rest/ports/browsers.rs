//! Tests that pages of other sites cannot use the REST and node ports.

use http::Method;
use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN};
use package_files::peer::client;
use server_runtime::security::SecurityOptions;
use tls_kit::Role;

use super::{TlsCluster, assert_response, ports, send};

#[tokio::test]
async fn foreign_origins_sites_and_hosts_are_rejected_for_every_method() {
    let cluster = TlsCluster::new();
    let client = client();
    let dispatcher = cluster.dispatcher("d1", SecurityOptions::default()).await;
    for port in ports(&dispatcher) {
        for (header, value, config_key) in [
            ("origin", "http://other.example", "http.allowed-origins"),
            ("sec-fetch-site", "cross-site", "http.allowed-origins"),
            ("host", "other.example", "http.allowed-hosts"),
        ] {
            for method in
                [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE, Method::OPTIONS]
            {
                // Flink's `yarn-cancel` cancels a job with a GET, so even a GET from another site is unsafe.
                for path in ["/reconcilers", "/metrics", "/jobs/0/yarn-cancel"] {
                    let request = client.request(method.clone(), format!("http://{port}{path}"));
                    assert_response(send(request.header(header, value)).await, 403, config_key);
                }
            }
        }
        // Without those headers the request succeeds, and allows no other origin to read it.
        let response = client.get(format!("http://{port}/reconcilers")).send().await.unwrap();
        assert_eq!(response.status().as_u16(), 200);
        assert_eq!(response.headers().get(ACCESS_CONTROL_ALLOW_ORIGIN), None);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn configured_and_advertised_names_are_allowed() {
    let cluster = TlsCluster::new();
    let client = client();
    let security = SecurityOptions {
        allowed_origins: vec!["https://ops.example".into()],
        allowed_hosts: vec!["tunnel.example".into()],
        ..SecurityOptions::default()
    };
    let (mut options, mut config) = cluster.config("d1", security);
    options.advertise_rest = "http://proxy.example/metastore".into();
    options.public_url = "https://public.example".into();
    config.advertise_node = "n1.example".into();
    let [rest, node] = ports(&cluster.start((options, config)).await);
    let get = |port, path: &str| client.get(format!("http://{port}{path}"));
    for (port, host) in [
        (rest, "proxy.example"),
        (rest, "public.example"),
        (rest, "tunnel.example:1"),
        (node, "n1.example:1"),
        (node, "tunnel.example"),
    ] {
        assert_response(send(get(port, "/livez").header(HOST, host)).await, 200, "ok");
    }
    for (port, origin) in [
        (rest, "https://ops.example"),
        (rest, "http://proxy.example"),
        (rest, "https://public.example"),
        (node, "https://ops.example"),
    ] {
        let response = get(port, "/livez").header(ORIGIN, origin).send().await.unwrap();
        assert_eq!(response.headers()[ACCESS_CONTROL_ALLOW_ORIGIN], origin);
    }
    // A link on another site may open the console, but no API route.
    for (path, opens) in
        [("/", true), ("/metastore", true), ("/metastore/ui/", true), ("/metastore/jobs", false)]
    {
        let link =
            get(rest, path).header("sec-fetch-site", "cross-site").header("sec-fetch-dest", "document");
        let is_allowed = send(link).await.status != 403;
        assert_eq!(is_allowed, opens, "{path}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_secured_port_checks_the_origin_but_not_the_host() {
    let cluster = TlsCluster::new();
    let client = cluster.client(Role::Dispatcher);
    for port in ports(&cluster.dispatcher("d1", cluster.secured("d1", Role::Dispatcher)).await) {
        let get = || client.get(format!("https://{port}/reconcilers?local=true"));
        assert_response(send(get().header(HOST, "other.example")).await, 200, "reconcilers");
        // A browser presents its client certificate for any page.
        assert_response(
            send(get().header(ORIGIN, "https://other.example")).await,
            403,
            "http.allowed-origins",
        );
    }
    cluster.stop().await;
}
