//! Tests which clients the REST and node ports accept, how certificate files are validated at startup, and how they are
//! reloaded.

use std::fs;
use std::time::{Duration, SystemTime};

use dispatcher::DispatcherOptions;
use futures_util::future::join_all;
use jobmaster::NodeConfig;
use testkit::eventually_async;
use testkit::pki::TestPki;
use tls_kit::Role;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{CONNECTION_FAILED, Reply, TlsCluster, assert_response, assert_status, ports, send};
use crate::support::WAIT_TIMEOUT;

/// A path that both ports serve to a dispatcher.
const PATH: &str = "/reconcilers?local=true";

#[tokio::test]
async fn each_port_rejects_foreign_expired_and_revoked_certificates_and_plain_text() {
    let cluster = TlsCluster::new();
    let pki = &cluster.pki;
    let other = TestPki::new();
    let role = Some(Role::Dispatcher);
    let revoked = pki.issue("revoked", role);
    pki.revoke(&revoked);
    let rejected = [
        (other.issue("foreign", role), "does not trust the CA"),
        (pki.issue_expired("expired", role), "has expired"),
        (revoked, "is revoked"),
    ];
    for port in ports(&cluster.dispatcher("d1", cluster.secured("d1", Role::Dispatcher)).await) {
        let url = format!("https://{port}{PATH}");
        assert_response(send(cluster.client(Role::Dispatcher).get(&url)).await, 200, "reconcilers");
        for (cert, cause) in &rejected {
            assert_response(send(pki.http_client(Some(cert)).get(&url)).await, CONNECTION_FAILED, cause);
        }
        assert_response(
            send(pki.http_client(None).get(format!("http://{port}/livez"))).await,
            400,
            "use https://",
        );
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_node_port_serves_only_dispatchers_and_nodes() {
    let cluster = TlsCluster::new();
    let port = cluster.node("n1", cluster.secured("n1", Role::Node)).await.address();
    // Each client, with its expected status on the API and on `/metrics`.
    let mut clients = vec![
        (cluster.pki.http_client(None), 401, 401),
        (cluster.pki.http_client(Some(&cluster.pki.issue("no-role", None))), 403, 403),
    ];
    for role in Role::ALL {
        let api_status = if matches!(role, Role::Dispatcher | Role::Node) { 200 } else { 403 };
        clients.push((cluster.client(role), api_status, 200));
    }
    let url = |path: &str| format!("https://{port}{path}");
    for (client, api_status, metrics_status) in clients {
        for (path, status) in [("/livez", 200), ("/metrics", metrics_status), ("/packages", api_status)] {
            assert_eq!(send(client.get(url(path))).await.status, status, "{path}");
        }
        // The probe is open to every client, but the node may not be ready yet.
        assert!([200, 503].contains(&send(client.get(url("/readyz"))).await.status));
        if api_status != 200 {
            for path in ["/packages/a/1.0.0", "/jobs/0/attempts/1/stdout", "/livez/", "/unknown"] {
                assert_eq!(send(client.put(url(path))).await.status, api_status, "{path}");
            }
        }
    }
    // A node serves a job's files with the secrets in them, so only a dispatcher may ask.
    let files = url(&format!("/jobs/{}/attempts/1/files?path=&created=1", "a".repeat(32)));
    for (role, status) in [(Role::Node, 403), (Role::Dispatcher, 404)] {
        assert_eq!(send(cluster.client(role).get(&files)).await.status, status);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_rest_port_authorizes_by_the_certificate_of_the_connection() {
    let cluster = TlsCluster::new();
    let port = cluster.dispatcher("d1", cluster.secured("d1", Role::Dispatcher)).await.rest_address;
    for (client, status) in [
        (cluster.pki.http_client(None), 401),
        (cluster.client(Role::Node), 403),
        (cluster.client(Role::Replica), 403),
        (cluster.client(Role::Viewer), 200),
    ] {
        assert_status(send(client.get(format!("https://{port}/jobs"))).await, status);
        assert_response(send(client.get(format!("https://{port}/livez"))).await, 200, "ok");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn tls_without_security_enable_serves_clients_without_a_certificate() {
    let cluster = TlsCluster::new();
    for port in ports(&cluster.dispatcher("d1", cluster.encrypted(cluster.pki.issue("d1", None))).await) {
        assert_status(send(cluster.pki.http_client(None).get(format!("https://{port}{PATH}"))).await, 200);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn both_ports_reload_the_certificate_the_cas_and_the_crl() {
    let cluster = TlsCluster::new();
    let next_pki = TestPki::new();
    let security = cluster.secured("d1", Role::Dispatcher);
    let ports = ports(&cluster.dispatcher("d1", security.clone()).await);
    let (server_cert, client_cert) =
        (next_pki.issue("d1", Some(Role::Dispatcher)), next_pki.issue("d2", Some(Role::Dispatcher)));
    let client = next_pki.http_client(Some(&client_cert));
    let until_status = async |expected: u16| {
        for port in ports {
            eventually_async(WAIT_TIMEOUT, "the files are reloaded", || async {
                let Reply { status, text } = send(client.get(format!("https://{port}{PATH}"))).await;
                if status == expected { Ok(()) } else { Err(text) }
            })
            .await;
        }
    };
    // A client of the next CA fails to connect until the files are replaced, and again once it is revoked.
    until_status(CONNECTION_FAILED).await;
    for (from, to) in [
        (server_cert.cert, security.cert_file),
        (server_cert.key, security.key_file),
        (next_pki.ca_file(), security.ca_file),
    ] {
        fs::copy(from, to).unwrap();
    }
    until_status(200).await;
    next_pki.revoke(&client_cert);
    fs::copy(next_pki.crl_file(), security.crl_file).unwrap();
    until_status(CONNECTION_FAILED).await;
    cluster.stop().await;
}

#[tokio::test]
async fn half_open_handshakes_are_closed_and_block_no_other_client() {
    let cluster = TlsCluster::new();
    let client = cluster.client(Role::Dispatcher);
    let mut stalled = Vec::new();
    for port in ports(&cluster.dispatcher("d1", cluster.secured("d1", Role::Dispatcher)).await) {
        for _ in 0..50 {
            let mut stream = TcpStream::connect(port).await.unwrap();
            // The header of a handshake record whose content never follows.
            stream.write_all(&[0x16, 3, 1, 0, 200]).await.unwrap();
            stalled.push(stream);
        }
        assert_response(send(client.get(format!("https://{port}{PATH}"))).await, 200, "reconcilers");
    }
    // Skip ahead to the handshake timeout, at which the server must close every stalled connection.
    tokio::time::pause();
    tokio::time::advance(connections::HANDSHAKE_TIMEOUT).await;
    tokio::time::resume();
    let closed = join_all(stalled.iter_mut().map(|stream| stream.read_u8()));
    assert!(tokio::time::timeout(WAIT_TIMEOUT, closed).await.unwrap().iter().all(Result::is_err));
    cluster.stop().await;
}

#[test]
fn invalid_tls_settings_fail_at_startup_with_a_one_line_error() {
    type Change<'a> = &'a dyn Fn(&mut DispatcherOptions, &mut NodeConfig);
    let cluster = TlsCluster::new();
    let (good, other) = (cluster.secured("d1", Role::Dispatcher), cluster.secured("n1", Role::Node));
    let expired = cluster.encrypted(cluster.pki.issue_expired("old", Some(Role::Dispatcher)));
    let check = |change: Change<'_>| {
        let (mut options, mut config) = cluster.config("d1", good.clone());
        change(&mut options, &mut config);
        hosting::check(&options, &config).map_err(|error| error.to_string())
    };
    let cases: [(Change<'_>, &str); 10] = [
        (&|_, config| config.security.key_file = other.key_file.clone(), "does not match"),
        (&|_, config| config.security.ca_file = "/no/such/ca".into(), "tls.ca-file \"/no/such/ca\""),
        (&|_, config| config.security = expired.clone(), "expired on"),
        (&|_, config| config.security = other.clone(), "has the role node"),
        (&|options, _| options.advertise_rest = "d1.example:1".into(), "not for \"d1.example\""),
        (&|_, config| config.advertise_node = "n1.example".into(), "not for \"n1.example\""),
        (
            &|options, _| options.advertise_rest = "http://localhost:1".into(),
            "advertise.rest: security.enable",
        ),
        (&|options, _| options.listen_rest = ([0, 0, 0, 0], 1).into(), "advertise.rest: must be set"),
        (&|_, config| config.listen_node = Some(([0, 0, 0, 0], 1).into()), "advertise.node: must be set"),
        (
            &|options, config| {
                options.listen_rest = ([0, 0, 0, 0], 1).into();
                config.security.enable = false;
            },
            "security.insecure",
        ),
    ];
    for (change, expected) in cases {
        let error = check(change).expect_err(expected);
        assert!(error.contains(expected) && error.lines().count() == 1, "{expected}: {error}");
    }
    // These similar settings are valid.
    check(&|options, config| {
        options.advertise_rest = "d1.example:1".into();
        config.security.enable = false;
    })
    .unwrap();
    check(&|options, config| {
        options.listen_rest = ([0, 0, 0, 0], 1).into();
        options.advertise_rest = "localhost:1".into();
        config.listen_node = Some(([0, 0, 0, 0], 2).into());
        config.advertise_node = "localhost".into();
    })
    .unwrap();
}

#[tokio::test]
async fn each_port_closes_a_users_connection_when_its_certificate_expires() {
    let cluster = TlsCluster::new();
    let dispatcher = cluster.dispatcher("d1", cluster.secured("d1", Role::Dispatcher)).await;
    let not_after = SystemTime::now() + Duration::from_secs(5);
    let [user, node] = [Role::Admin, Role::Node].map(|role| {
        let mut request = TestPki::request(role.name(), Some(role));
        request.not_after = not_after;
        cluster.pki.http_client(Some(&cluster.pki.issue_request(&request)))
    });
    let urls: Vec<_> = ports(&dispatcher).into_iter().map(|port| format!("https://{port}/livez")).collect();
    for url in &urls {
        assert_response(send(user.get(url)).await, 200, "ok");
        assert_response(send(node.get(url)).await, 200, "ok");
    }
    // A certificate is valid throughout its last second.
    tokio::time::sleep(
        not_after.duration_since(SystemTime::now()).unwrap_or_default() + Duration::from_secs(2),
    )
    .await;
    for url in &urls {
        assert_response(send(user.get(url)).await, CONNECTION_FAILED, "has expired");
        assert_response(send(node.get(url)).await, 200, "ok");
    }
}
