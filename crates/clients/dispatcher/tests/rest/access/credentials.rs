//! Tests tokens, client certificates and the limit on failed authentications.

use std::sync::Arc;

use axum::body::Body;
use futures_util::stream;
use records::record::UserRole;
use records::tokens::Secret;
use server_runtime::serve::Peer;
use testkit::pki::{TestCert, TestPki};
use tls_kit::Role;

use super::secured::{ANONYMOUS, SecuredCluster, assert_response};
use crate::support::{Cluster, D1};

#[tokio::test]
async fn only_a_stored_token_that_has_not_expired_is_accepted() {
    let cluster = SecuredCluster::start().await;
    let expires_at_ms = Some(2);
    let expired = cluster.create_token("old", UserRole::Admin, expires_at_ms).await;
    assert_response(&cluster.call(&expired, "GET /jars").await, 401, "expired at 1970");
    let unknown = Secret::from_random([7; 32]);
    let stored = Secret::parse(cluster.token("admin")).unwrap().key();
    let truncated = &cluster.token("admin")[..40];
    for token in [unknown.expose(), "nonsense", truncated, &stored.id] {
        let response = cluster.call(token, "GET /jars").await;
        assert_response(&response, 401, "invalid or was revoked");
        assert!(response.header("www-authenticate").unwrap().contains("invalid_token"));
    }
    // The id is only an index. Another token's record, stored under this token's id, must not authenticate it.
    let record = cluster.kv.snapshot().get(format!("/token/{}", stored.id).as_bytes()).unwrap().value.clone();
    let put = kv_types::Op::put_leased(format!("/token/{}", unknown.key().id), record, 0);
    cluster.kv.apply_txn(&kv_types::Txn { success: vec![put], ..Default::default() }).unwrap();
    assert_eq!(cluster.call(unknown.expose(), "GET /jars").await.status, 401);

    // A token with a future expiry works. The scheme is case-insensitive, and extra spaces before the token are ignored.
    let new = cluster.create_token("new", UserRole::Viewer, Some(u64::MAX)).await;
    let loosely_formatted =
        cluster.request(ANONYMOUS, "GET /jars").header("Authorization", format!("bearer  {new}"));
    assert_eq!(cluster.send(loosely_formatted, ()).await.status, 200);
    cluster.stop().await;
}

#[tokio::test]
async fn a_client_certificate_authenticates_unless_a_token_is_sent() {
    let cluster = SecuredCluster::start().await;
    let url = format!("https://{}/savepoint-disposal", cluster.dispatchers[0].rest_address);
    // Returns the status of a request that requires the role admin, or `None` if the TLS handshake fails.
    let status = async |certificate: Option<&TestCert>, token: Option<&str>| {
        let mut request = cluster.pki.http_client(certificate).post(&url);
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        request.send().await.ok().map(|response| response.status().as_u16())
    };
    let (admin, viewer) =
        (cluster.pki.issue("root", Some(Role::Admin)), cluster.pki.issue("eve", Some(Role::Viewer)));
    let other_ca = TestPki::new();
    let foreign = other_ca.issue("root", Some(Role::Admin));
    let expired = cluster.pki.issue_expired("former", Some(Role::Admin));
    assert_eq!(status(None, None).await, Some(401));
    assert_eq!(status(None, Some(cluster.token("admin"))).await, Some(200));
    assert_eq!(status(Some(&admin), None).await, Some(200));
    assert_eq!(status(Some(&viewer), None).await, Some(403));
    assert_eq!(status(Some(&admin), Some(cluster.token("viewer"))).await, Some(403));
    assert_eq!(status(Some(&admin), Some("nonsense")).await, Some(401));
    // Either the handshake or the request may fail.
    for certificate in [&foreign, &expired] {
        assert!(matches!(status(Some(certificate), None).await, None | Some(401)));
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_denied_upload_is_not_read() {
    let cluster = SecuredCluster::start().await;
    for (user, line, status) in [(ANONYMOUS, "POST /jars/upload", 401), ("viewer", "POST /run-async", 403)] {
        let request = cluster.request(user, line).header("expect", "100-continue");
        let request = request.header("content-type", "multipart/form-data; boundary=x");
        let body = stream::poll_fn(|_| -> std::task::Poll<Option<std::io::Result<String>>> {
            panic!("the body was read")
        });
        assert_eq!(cluster.send(request, Body::from_stream(body)).await.status, status);
    }
    cluster.stop().await;
}

/// Also covers CVE-2024-51504: a client cannot evade the limit by forging `X-Forwarded-For`.
#[tokio::test]
async fn failures_are_limited_by_address_without_blocking_valid_tokens() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    cluster.add_dispatcher_with(Arc::new(cluster.kv.clone()), |options| options.auth_max_failures = 2).await;
    let from = async |address: &str, user: &str, forwarded_for: &str| {
        let peer = Peer { address: Some(address.parse().unwrap()), ..Peer::default() };
        let request = cluster.request(user, "GET /jars").header("x-forwarded-for", forwarded_for);
        cluster.send(request.extension(peer), ()).await
    };
    assert_eq!(from("127.0.0.2:1", "invalid-token", "127.0.0.7").await.status, 401);
    assert_eq!(from("127.0.0.2:2", "invalid-token", "127.0.0.8").await.status, 401);
    let limited = from("127.0.0.2:3", "invalid-token", "127.0.0.9").await;
    assert_response(&limited, 429, "from 127.0.0.2 (web.auth.max-failures)");
    assert!(limited.header("retry-after").is_some());
    // A valid token from the limited address still works, and another address has its own limit.
    assert_eq!(from("127.0.0.2:4", "viewer", "127.0.0.9").await.status, 200);
    assert_eq!(from("127.0.0.3:1", "invalid-token", "127.0.0.2").await.status, 401);
    cluster.stop().await;
}

#[tokio::test]
async fn an_unsecured_dispatcher_forwards_no_token_to_flink() {
    // The secured fixture only provides a token and the Flink mock.
    let secured = SecuredCluster::without_dispatchers().await;
    let mut cluster = Cluster::without_dispatchers();
    cluster.add_dispatcher_with_flink(secured.flink.clone()).await;
    for (path, credential) in
        [("/a.js", format!("Bearer {}", secured.token("admin"))), ("/b.js", "Basic eDp5".into())]
    {
        assert_eq!(
            cluster.send(D1, "GET", path, &[("authorization", &credential)], vec![]).await.status,
            200
        );
    }
    // The mock marks a request that has a credential. The token was removed, but the Basic credential was forwarded.
    assert_eq!(*secured.forwarded.lock(), ["GET /a.js", "GET /b.js AUTHORIZED"]);
    cluster.stop().await;
}
