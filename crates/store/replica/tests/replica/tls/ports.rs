//! Tests which client certificates the client, metrics and peer ports of a replica accept.

use std::net::SocketAddr;

use etcd_api::pb::etcdserverpb::StatusRequest;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kv_client::EtcdOptions;
use replica::{Replica, ReplicaOptions};
use server_runtime::security::TlsMode;
use tempfile::TempDir;
use testkit::eventually_async;
use testkit::pki::{TestCert, TestPki};
use tls_kit::{Connector, Role};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{PLAINTEXT, connect, http, serves_http, serves_peer, start, use_files};
use crate::rig::{TIMEOUT, options, within};

/// Which of a replica's ports serve a caller.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Served {
    client: bool,
    metrics: bool,
    peer: bool,
}

const ALL_PORTS: Served = Served { client: true, metrics: true, peer: true };
const NO_PORT: Served = Served { client: false, metrics: false, peer: false };
const CLIENT_AND_METRICS: Served = Served { peer: false, ..ALL_PORTS };
const ONLY_PEER: Served = Served { peer: true, ..NO_PORT };
const ONLY_METRICS: Served = Served { metrics: true, ..NO_PORT };

/// A replica with TLS on its three ports.
struct TlsReplica {
    pki: TestPki,
    replica: Replica,
    options: ReplicaOptions,
    _dir: TempDir,
}

impl TlsReplica {
    async fn start(pki: TestPki, change: impl FnOnce(&mut ReplicaOptions)) -> Self {
        let dir = TempDir::new().unwrap();
        let mut options = ReplicaOptions { listen_metrics: testkit::closed_ports(1), ..options(&dir) };
        use_files(&mut options, &pki, &pki.issue("r1", Some(Role::Replica)));
        change(&mut options);
        Self { pki, replica: start(&options).await, options, _dir: dir }
    }

    async fn serves(&self, connector: Option<&Connector>) -> Served {
        Served {
            client: serves_http(self.replica.client_addr(), connector).await,
            metrics: serves_http(self.options.listen_metrics[0], connector).await,
            peer: serves_peer(&self.replica, connector).await,
        }
    }

    async fn eventually_serves(&self, connector: &Connector, expected: Served) {
        eventually_async(TIMEOUT, "a reload", || async {
            let served = self.serves(Some(connector)).await;
            if served == expected { Ok(()) } else { Err(format!("{served:?}")) }
        })
        .await;
    }

    /// Returns a connector with a valid certificate, for tests in which its name does not matter.
    fn any_caller(&self) -> Connector {
        self.caller("a", &[])
    }

    /// Returns a connector whose certificate has the common name `name`, is valid for `hosts`, and has no role.
    fn caller(&self, name: &str, hosts: &[&str]) -> Connector {
        let mut request = TestPki::request(name, None);
        request.hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        self.pki.connector(Some(&self.pki.issue_request(&request)))
    }
}

#[tokio::test]
async fn every_port_rejects_missing_foreign_expired_and_revoked_certificates() {
    let (pki, other, role) = (TestPki::new(), TestPki::new(), Some(Role::Replica));
    let revoked = pki.issue("revoked", role);
    pki.revoke(&revoked);
    let server = TlsReplica::start(pki, |options| {
        options.security.enable = true;
        options.tls.require_client_cert = true;
    })
    .await;
    let pki = &server.pki;
    assert_eq!(server.serves(Some(&pki.connector(Some(&pki.issue("r2", role))))).await, ALL_PORTS);
    for (what, cert) in [
        ("no certificate", None),
        ("another CA", Some(other.issue("r2", role))),
        ("expired", Some(pki.issue_expired("expired", role))),
        ("revoked", Some(revoked)),
    ] {
        assert_eq!(server.serves(Some(&pki.connector(cert.as_ref()))).await, NO_PORT, "{what}");
    }
    assert_eq!(server.serves(PLAINTEXT).await, NO_PORT);
    let hint = http(server.replica.client_addr(), PLAINTEXT, "GET /livez", "host: localhost").await;
    assert!(hint.contains("use https://"), "{hint}");
}

#[tokio::test]
async fn a_secured_peer_port_accepts_only_replicas_and_probes_need_no_certificate() {
    let server = TlsReplica::start(TestPki::new(), |options| options.security.enable = true).await;
    for role in Role::ALL.map(Some).into_iter().chain([None]) {
        let connector = server.pki.connector(Some(&server.pki.issue("caller", role)));
        assert_eq!(
            server.serves(Some(&connector)).await,
            Served { peer: role == Some(Role::Replica), ..ALL_PORTS },
            "{role:?}"
        );
    }
    // A caller without a certificate, such as a liveness probe, can still get `/livez`.
    assert_eq!(server.serves(Some(&server.pki.connector(None))).await, CLIENT_AND_METRICS);
    // The Status response reports the security settings in a header.
    let admin = server.pki.connector(Some(&server.pki.issue("admin", Some(Role::Admin))));
    let url = format!("https://{}", server.replica.client_addr());
    let options = EtcdOptions { connect_timeout: TIMEOUT, ..EtcdOptions::default() };
    let mut client = MaintenanceClient::new(kv_client::etcd::channel(&url, &options, &admin).unwrap());
    let status = client.status(StatusRequest {}).await.unwrap();
    let report = status.metadata().get("metastore-security").unwrap().to_str().unwrap();
    assert!(
        report.starts_with(r#"{"secured":true,"tls":"require","peer_auth":true,"certificate_expires":"#),
        "{report}"
    );
}

#[tokio::test]
async fn a_separate_peer_ca_keeps_clients_and_peers_apart() {
    let peers = TestPki::new();
    let (own, revoked) = (peers.issue("r1", None), peers.issue("revoked", None));
    peers.revoke(&revoked);
    let server = TlsReplica::start(TestPki::new(), |options| {
        options.tls.peer_cert_file = own.cert.clone();
        options.tls.peer_key_file = own.key.clone();
        options.tls.peer_ca_file = peers.ca_file();
        options.tls.peer_crl_file = peers.crl_file();
    })
    .await;
    // The ports have server certificates from different CAs, so the caller skips their verification.
    let presenting = |cert: &TestCert| peers.connector(Some(cert)).without_verification();
    assert_eq!(server.serves(Some(&presenting(&own))).await, ONLY_PEER);
    assert_eq!(server.serves(Some(&presenting(&revoked))).await, NO_PORT);
    assert_eq!(server.serves(Some(&presenting(&server.pki.issue("client", None)))).await, CLIENT_AND_METRICS);
}

#[tokio::test]
async fn allowed_names_and_the_source_address_restrict_valid_certificates() {
    let server = TlsReplica::start(TestPki::new(), |options| {
        options.tls.client_hosts = vec!["app.example".into(), "127.0.0.9".into()];
        options.tls.peer_names = vec!["r1".into(), "peer".into()];
        options.tls.verify_peer_address = true;
    })
    .await;
    // The client and metrics ports need an allowed host. The peer port needs an allowed name, and a host that resolves
    // to the source address, 127.0.0.1.
    for (name, hosts, expected) in [
        ("other", &["app.example", "127.0.0.1"][..], CLIENT_AND_METRICS),
        ("peer", &["127.0.0.1"], ONLY_PEER),
        ("peer", &["127.0.0.9"], CLIENT_AND_METRICS),
        ("peer", &["127.0.0.9", "localhost"], ALL_PORTS),
        ("peer", &["*.cluster.example"], NO_PORT),
        // As in etcd, a certificate without hosts passes the check of the source address.
        ("peer", &[], ONLY_PEER),
    ] {
        assert_eq!(server.serves(Some(&server.caller(name, hosts))).await, expected, "{name} {hosts:?}");
    }
}

#[tokio::test]
async fn the_tls_mode_and_the_address_lists_decide_where_plaintext_is_served() {
    let server = TlsReplica::start(TestPki::new(), |options| options.security.mode = TlsMode::Allow).await;
    assert_eq!(server.serves(PLAINTEXT).await, ALL_PORTS);
    assert_eq!(server.serves(Some(&server.any_caller())).await, ALL_PORTS);
    let extra_ports: Vec<SocketAddr> = testkit::closed_ports(2);
    let server = TlsReplica::start(TestPki::new(), |options| {
        options.listen_client_also = extra_ports.clone();
        options.tls.client_plaintext = vec![extra_ports[0]];
        options.tls.client_mixed = vec![extra_ports[1]];
        options.tls.metrics_plaintext = options.listen_metrics.clone();
    })
    .await;
    assert_eq!(server.serves(PLAINTEXT).await, ONLY_METRICS);
    assert!(serves_http(extra_ports[0], PLAINTEXT).await && serves_http(extra_ports[1], PLAINTEXT).await);
    assert!(serves_http(extra_ports[1], Some(&server.pki.connector(None))).await);
}

#[tokio::test]
async fn certificates_cas_and_revocations_are_reloaded_on_every_port() {
    let server = TlsReplica::start(TestPki::new(), |options| options.tls.require_client_cert = true).await;
    let (old, new) = (&server.pki, TestPki::new());
    let revoked = old.issue("old", None);
    let (old_client, new_client) =
        (old.connector(Some(&revoked)), new.connector(Some(&new.issue("new", None))));
    assert_eq!(server.serves(Some(&old_client)).await, ALL_PORTS);
    assert_eq!(server.serves(Some(&new_client)).await, NO_PORT);
    old.revoke(&revoked);
    server.eventually_serves(&old_client, NO_PORT).await;
    // Replace the CA and the server's certificate on disk.
    let renewed = new.issue("r1", Some(Role::Replica));
    let files = &server.options.security;
    for (from, to) in
        [(&new.ca_file(), &files.ca_file), (&renewed.cert, &files.cert_file), (&renewed.key, &files.key_file)]
    {
        std::fs::copy(from, to).unwrap();
    }
    server.eventually_serves(&new_client, ALL_PORTS).await;
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_other_callers_and_time_out() {
    let server = TlsReplica::start(TestPki::new(), |_| ()).await;
    let mut stalled = Vec::new();
    for addr in [server.replica.client_addr(), server.options.listen_metrics[0], server.replica.peer_addr()]
        .repeat(30)
    {
        let mut stream = connect(addr, PLAINTEXT).await.unwrap();
        // The header of a handshake record whose body never arrives.
        stream.write_all(&[0x16, 3, 1, 2, 0]).await.unwrap();
        stalled.push(stream);
    }
    assert_eq!(server.serves(Some(&server.any_caller())).await, ALL_PORTS);
    for mut stream in stalled {
        assert!(within("the handshake deadline", stream.read_u8()).await.is_err());
    }
}
