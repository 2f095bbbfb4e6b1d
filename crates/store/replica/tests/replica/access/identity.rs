//! Checks which credential decides a caller's identity, and the limit on failed logins.

use std::net::SocketAddr;

use etcd_api::pb::etcdserverpb::AuthUserGrantRoleRequest;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use kv_client::etcd::Login;
use kv_client::{EtcdKv, EtcdOptions, Kv as _};
use kv_types::RangeRequest;
use tls_kit::Role;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tonic::Code;

use super::{Store, add_user, client_options, enable_auth, log_in, read, write};
use crate::protocol::NO_HEADERS;
use crate::rig::{MIN_BCRYPT_COST, SingleReplica, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_common_name_is_the_user_unless_there_is_a_token() {
    let store = Store::start(|options| options.client_cert_auth = true).await;
    // Without security.enable, the admin role grants nothing.
    let [root, alice, unknown] =
        ["root", "alice", "bob"].map(|name| store.pki.issue(name, Some(Role::Admin)));
    enable_auth(store.channel(Some(&unknown))).await;
    // This is alice's token. Sent with root's certificate, it must give only alice's permissions.
    let token = log_in(store.channel(Some(&root)), "alice", "alice").await.unwrap();
    let denied = Code::PermissionDenied;
    for (cert, headers, on_permitted_key, on_other_key) in [
        (&root, vec![], Code::Ok, Code::Ok),
        (&alice, vec![], Code::Ok, denied),
        (&unknown, vec![], denied, denied),
        (&root, vec![("token", token.as_str())], Code::Ok, denied),
        (&root, vec![("token", "invalid")], Code::Unauthenticated, Code::Unauthenticated),
    ] {
        let channel = store.channel(Some(cert));
        for (key, expected) in [("/job/a", on_permitted_key), ("other", on_other_key)] {
            assert_eq!(read(&channel, key, &headers).await, expected, "{cert:?} {key}");
            assert_eq!(write(&channel, key, &headers).await, expected, "{cert:?} {key}");
        }
    }
    assert_eq!(store.http_status(Some(&alice), "/kv//job/a", NO_HEADERS).await, 200);
    assert_eq!(store.http_status(Some(&alice), "/kv/other", NO_HEADERS).await, 403);

    // Our client logs in although root's certificate alone would be accepted, so it has only alice's permissions.
    let options = EtcdOptions { login: Login::parse("alice:alice"), ..client_options() };
    let kv = EtcdKv::connect_with([store.url()], options, store.pki.connector(Some(&root))).unwrap();
    assert!(kv.range(RangeRequest::get("other")).await.is_err());
    kv.range(RangeRequest::get("/job/a")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_common_name_is_ignored_without_client_cert_auth() {
    let store = Store::start(|_| ()).await;
    let root = store.channel(Some(&store.pki.issue("root", Some(Role::Admin))));
    enable_auth(root.clone()).await;
    // InvalidArgument is etcd's code for a request without credentials.
    assert_eq!(read(&root, "k", NO_HEADERS).await, Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restricted_certificate_never_gains_the_root_role_by_its_name() {
    // Both settings make the replica treat a certificate's common name as a store user.
    for store in [Store::secured().await, Store::start(|options| options.client_cert_auth = true).await] {
        let admin = store.as_role(Role::Admin);
        add_user(admin.clone(), "operator", &[]).await;
        let grant = AuthUserGrantRoleRequest { user: "operator".into(), role: "root".into() };
        AuthClient::new(admin.clone()).user_grant_role(grant).await.unwrap();
        enable_auth(admin).await;
        for role in [None, Some(Role::Viewer), Some(Role::Submitter), Some(Role::Replica)] {
            // The users `root` and `operator` have the store's root role. Only a certificate without a role may act as
            // them.
            let as_root = if role.is_none() { Code::Ok } else { Code::PermissionDenied };
            for (name, expected) in [("root", as_root), ("operator", as_root), ("alice", Code::Ok)] {
                let channel = store.channel(Some(&store.pki.issue(name, role)));
                assert_eq!(read(&channel, "/job/a", NO_HEADERS).await, expected, "{name} {role:?}");
                assert_eq!(write(&channel, "/job/a", NO_HEADERS).await, expected, "{name} {role:?}");
            }
        }
    }
}

/// Guards against CVE-2018-16886, where etcd ran a proxied request as the user named in the gateway's certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_does_not_authenticate_a_request_proxied_by_a_gateway() {
    let store = Store::secured().await;
    enable_auth(store.as_role(Role::Admin)).await;
    // etcd's grpc-gateway adds this header to every request that it forwards.
    let gateway = [("grpcgateway-accept", "*/*")];
    for cert in [store.pki.issue("root", None), store.pki.issue("gateway", Some(Role::Admin))] {
        let channel = store.channel(Some(&cert));
        assert_eq!(write(&channel, "k", NO_HEADERS).await, Code::Ok);
        // InvalidArgument is etcd's code for a request without credentials.
        assert_eq!(write(&channel, "k", &gateway).await, Code::InvalidArgument);
        assert_eq!(store.http_status(Some(&cert), "/kv/k", &gateway).await, 401);
    }
}

/// Sends `GET /kv/k` with basic credentials from the loopback address `source` and with an `X-Forwarded-For` header.
/// Returns the status.
async fn get_from(source: [u8; 4], replica: SocketAddr, basic: &str, forwarded_for: &str) -> u16 {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((source, 0).into()).unwrap();
    let (mut stream, mut response) = (socket.connect(replica).await.unwrap(), String::new());
    let request = format!(
        "GET /kv/k HTTP/1.0\r\nHost: localhost\r\nAuthorization: Basic {basic}\r\n\
         X-Forwarded-For: {forwarded_for}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    within("a response", stream.read_to_string(&mut response)).await.unwrap();
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Also guards against CVE-2024-51504: the limit is keyed by the peer's address, never by `X-Forwarded-For`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_logins_block_only_the_address_that_they_came_from() {
    let single = SingleReplica::start_with(|options| {
        options.bcrypt_cost = MIN_BCRYPT_COST;
        options.auth.failed_logins = 1;
    })
    .await;
    enable_auth(single.channel().await).await;
    // Base64 of root:root and root:wrong.
    let (right, wrong) = ("cm9vdDpyb290", "cm9vdDp3cm9uZw==");
    let replica = single.replica.client_addr();
    assert_eq!(get_from([127, 0, 0, 2], replica, wrong, "192.0.2.1").await, 401);
    // The one permitted failure is used up. A different `X-Forwarded-For` does not lift the block.
    assert_eq!(get_from([127, 0, 0, 2], replica, right, "192.0.2.2").await, 429);
    // Another source address can log in. The key does not exist.
    assert_eq!(get_from([127, 0, 0, 3], replica, right, "192.0.2.1").await, 404);

    // Of concurrent wrong logins, only those whose password is already being hashed can exceed the limit. A replica
    // runs one hash per two CPUs at a time, and at least two hashes.
    let channel = single.channel().await;
    let guesses =
        futures_util::future::join_all((0..20).map(|_| log_in(channel.clone(), "alice", "wrong"))).await;
    let checked =
        guesses.into_iter().map(super::code).filter(|code| *code != Code::ResourceExhausted).count();
    let concurrent_hashes = (std::thread::available_parallelism().unwrap().get() / 2).max(2);
    assert!((1..=concurrent_hashes).contains(&checked), "{checked}");
}
