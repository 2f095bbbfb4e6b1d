//! Tests members that are configured with etcd's TLS, CORS and host whitelist flags.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::{self as pb, MemberListRequest, MemberUpdateRequest};
use kv_client::{EtcdKv, EtcdOptions, Kv as _};
use kv_types::PutRequest;
use testkit::pki::TestPki;
use tls_kit::Connector;
use tonic::transport::Channel;

use crate::etcd::cluster::block_on;
use crate::etcd::member::{FREE_PORT_FLAGS, Member};
use crate::support::TIMEOUT;
use testkit::closed_port;

fn start(dir: &Path, flags: &str) -> Member {
    let data_dir = format!("--data-dir={}", dir.display());
    Member::start(&flags.split_whitespace().chain([data_dir.as_str()]).collect::<Vec<_>>())
}

fn options() -> EtcdOptions {
    EtcdOptions { connect_timeout: TIMEOUT, call_timeout: TIMEOUT, ..EtcdOptions::default() }
}

fn channel(url: &str, connector: &Connector) -> Channel {
    kv_client::etcd::channel(url, &options(), connector).unwrap()
}

/// Returns the member list, or `None` if the call fails.
fn members(url: &str, connector: &Connector) -> Option<Vec<pb::Member>> {
    block_on(async {
        let list =
            ClusterClient::new(channel(url, connector)).member_list(MemberListRequest::default()).await;
        Some(list.ok()?.into_inner().members)
    })
}

#[test]
fn auto_tls_reuses_etcds_p521_certificate_and_generates_missing_ones() {
    let dir = tempfile::tempdir().unwrap();
    // etcd keeps its generated certificates in `fixtures` in the data directory. Provide those of the client port
    // only.
    let fixtures = dir.path().join("fixtures");
    let recorded = Path::new("testdata/etcd-3.7.3/auto-tls");
    fs::create_dir_all(fixtures.join("client")).unwrap();
    for file in ["cert.pem", "key.pem"] {
        fs::copy(recorded.join(file), fixtures.join("client").join(file)).unwrap();
    }
    let mut member = start(
        dir.path(),
        &format!("{} --auto-tls --peer-auto-tls", FREE_PORT_FLAGS.join(" ").replace("http", "https")),
    );
    let url = format!("https://{}", member.ready());
    // Trust only etcd's certificate, so that the call succeeds only if the member has reused it.
    let pinned = tls_kit::TlsOptions {
        ca: tls_kit::Setting::new("ca", recorded.join("cert.pem")),
        ..Default::default()
    };
    let listed = members(&url, &tls_kit::Tls::load(pinned).unwrap().connector()).unwrap();
    assert!(listed[0].client_ur_ls == [url] && listed[0].peer_ur_ls[0].starts_with("https://"), "{listed:?}");
    assert_eq!(fs::metadata(fixtures.join("peer/key.pem")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn auto_tls_replaces_files_that_are_empty_truncated_or_mismatched() {
    let dir = tempfile::tempdir().unwrap();
    let flags = format!("{} --auto-tls --peer-auto-tls", FREE_PORT_FLAGS.join(" ").replace("http", "https"));
    let file = |name: &str| dir.path().join("fixtures").join(name);
    let assert_serves = || {
        let mut member = start(dir.path(), &flags);
        let url = format!("https://{}", member.ready());
        assert!(members(&url, &Connector::system().without_verification()).is_some());
    };
    assert_serves();
    let (cert, key) = (fs::read(file("peer/cert.pem")).unwrap(), fs::read(file("peer/key.pem")).unwrap());
    for (name, content) in [
        ("key", &[][..]),       // Empty.
        ("cert", &cert[..100]), // Truncated.
        ("key", &key),          // The peer's key, which does not match the client port's certificate.
        ("cert", &[0; 512]),    // Zeroed.
    ] {
        let damaged = file(&format!("client/{name}.pem"));
        fs::write(&damaged, content).unwrap();
        assert_serves();
        assert_ne!(fs::read(damaged).unwrap(), content);
    }
    assert_eq!(fs::read(file("peer/cert.pem")).unwrap(), cert, "intact files are kept");
}

#[test]
fn a_config_file_can_require_client_certificates_and_an_open_peer_port_is_logged() {
    let (dir, pki) = (tempfile::tempdir().unwrap(), TestPki::new());
    let server = pki.issue("server", None);
    let file = dir.path().join("etcd.yml");
    let yaml = format!(
        "data-dir: {:?}\nlisten-client-urls: https://127.0.0.1:0\nlisten-peer-urls: http://127.0.0.1:0\nbcrypt-cost: 4\n\
         client-transport-security:\n  cert-file: {:?}\n  key-file: {:?}\n  trusted-ca-file: {:?}\n  allowed-cn: [app]\n",
        dir.path().join("data"),
        server.cert,
        server.key,
        pki.ca_file()
    );
    fs::write(&file, yaml).unwrap();
    let mut member = Member::start(&["--config-file", file.to_str().unwrap()]);
    let url = format!("https://{}", member.ready());
    // Only a certificate with the allowed common name is accepted.
    let app = pki.connector(Some(&pki.issue("app", None)));
    assert!(members(&url, &app).is_some());
    assert!(
        members(&url, &pki.connector(None)).is_none()
            && members(&url, &pki.connector(Some(&server))).is_none()
    );
    member.wait_for("TLS handshake failed");
    // Once authentication is enabled, the member logs that its plaintext peer port is unprotected.
    block_on(async {
        let mut auth = AuthClient::new(channel(&url, &app));
        let root = || "root".to_owned();
        auth.user_add(pb::AuthUserAddRequest { name: root(), password: root(), ..Default::default() })
            .await
            .unwrap();
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await.unwrap();
        auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    });
    assert_eq!(member.wait_for("the peer port is open")["cause"], "it accepts plain text");
}

#[test]
fn the_rejection_of_an_origin_or_host_names_the_flag_that_allows_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut member =
        start(dir.path(), &format!("{} --host-whitelist=store.example", FREE_PORT_FLAGS.join(" ")));
    let url = format!("http://{}/version", member.ready());
    for (name, value, expected) in [
        ("origin", "https://other.example", "--cors"),
        ("host", "other.example", "--host-whitelist"),
        // An allowed host gets the body of `/version`.
        ("host", "store.example", "etcdserver"),
    ] {
        let request = TestPki::new().http_client(None).get(&url).header(name, value);
        let body = block_on(async { request.send().await.unwrap().text().await.unwrap() });
        assert!(body.contains(expected), "{value}: {body}");
    }
}

#[test]
fn peers_move_from_http_to_https_one_member_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let pki = TestPki::new();
    let plain = Connector::system();
    let peers = [(); 3].map(|()| closed_port());
    let clients = [(); 3].map(|()| closed_port());
    let mut request = TestPki::request("peer", None);
    request.hosts.extend(peers.map(|peer| peer.ip().to_string()));
    let cert = pki.issue_request(&request);
    let run = |index: usize, scheme: &str| {
        let flags = format!(
            "--name=m{index} --listen-client-urls=http://{} --listen-peer-urls={scheme}://{} \
             --initial-cluster=m0=http://{},m1=http://{},m2=http://{} --peer-cert-file={} --peer-key-file={} \
             --peer-trusted-ca-file={} --peer-cert-allowed-cn=peer",
            clients[index],
            peers[index],
            peers[0],
            peers[1],
            peers[2],
            cert.cert.display(),
            cert.key.display(),
            pki.ca_file().display()
        );
        start(&dir.path().join(index.to_string()), &flags)
    };
    let mut running = [0, 1, 2].map(|index| run(index, "http"));
    running.iter_mut().for_each(|member| drop(member.ready()));
    let urls = clients.map(|client| format!("http://{client}"));
    // For each member: stop it, change its peer URL to https, restart it, and check that it can write.
    for index in 0..3 {
        let listed = members(&urls[index], &plain).unwrap();
        let id = listed.iter().find(|member| member.name == format!("m{index}")).unwrap().id;
        running[index].stop();
        let update = MemberUpdateRequest { id, peer_ur_ls: vec![format!("https://{}", peers[index])] };
        testkit::eventually(TIMEOUT, "the update", || {
            let updated = block_on(async {
                ClusterClient::new(channel(&urls[(index + 1) % 3], &plain))
                    .member_update(update.clone())
                    .await
            });
            updated.map_err(|status| status.to_string())
        });
        running[index] = run(index, "https");
        running[index].ready();
        block_on(async {
            let put = PutRequest { key: "k".into(), ..PutRequest::default() };
            EtcdKv::connect([&urls[index]], options()).unwrap().put(put).await.unwrap();
        });
    }
    let listed = members(&urls[1], &plain).unwrap();
    assert!(listed.iter().all(|member| member.peer_ur_ls[0].starts_with("https://")), "{listed:?}");
}
