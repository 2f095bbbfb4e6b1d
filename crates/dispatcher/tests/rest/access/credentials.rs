//! Tests tokens, client certificates and the limit on failed authentications.

use std::sync::Arc;

use axum::body::Body;
use futures_util::stream;
use process_kit::serve::Peer;
use records::record::UserRole;
use records::tokens::Secret;
use testkit::pki::{TestCert, TestPki};
use tls_kit::Role;

use super::secured::{Secured, assert_response};
use crate::support::Cluster;

#[tokio::test]
async fn only_a_stored_token_that_has_not_expired_is_accepted() {
    let site = Secured::start().await;
    let expired = site.create_token("old", UserRole::Admin, Some(2)).await;
    assert_response(&site.call(&expired, "GET /jars").await, 401, "expired at 1970");
    let unknown = Secret::from_random([7; 32]);
    let stored = Secret::parse(site.token("admin")).unwrap().key();
    for token in [unknown.expose(), "nonsense", &site.token("admin")[..40], &stored.id] {
        let response = site.call(token, "GET /jars").await;
        assert_response(&response, 401, "invalid or was revoked");
        assert!(response.header("www-authenticate").unwrap().contains("invalid_token"));
    }
    // The id is only an index. Another token's record, stored under this token's id, must not authenticate it.
    let record = site.kv.snapshot().get(format!("/token/{}", stored.id).as_bytes()).unwrap().value.clone();
    let put = meta_types::Op::put_leased(format!("/token/{}", unknown.key().id), record, 0);
    site.kv.apply_txn(&meta_types::Txn { success: vec![put], ..Default::default() }).unwrap();
    assert_eq!(site.call(unknown.expose(), "GET /jars").await.status, 401);

    let new = site.create_token("new", UserRole::Viewer, Some(u64::MAX)).await;
    let as_flink_sends_it = site.request("", "GET /jars").header("Authorization", format!("bearer  {new}"));
    assert_eq!(site.send(as_flink_sends_it, ()).await.status, 200);
    site.stop().await;
}

#[tokio::test]
async fn a_client_certificate_authenticates_unless_a_token_is_sent() {
    let site = Secured::start().await;
    let url = format!("https://{}/savepoint-disposal", site.dispatchers[0].rest_address);
    let status = async |certificate: Option<&TestCert>, token: Option<&str>| {
        let request = site.pki.http_client(certificate).post(&url);
        let request = token.into_iter().fold(request, |request, token| request.bearer_auth(token));
        request.send().await.ok().map(|response| response.status().as_u16())
    };
    let (admin, viewer) =
        (site.pki.issue("root", Some(Role::Admin)), site.pki.issue("eve", Some(Role::Viewer)));
    let other_ca = TestPki::new();
    let foreign = other_ca.issue("root", Some(Role::Admin));
    let expired = site.pki.issue_expired("former", Some(Role::Admin));
    assert_eq!(status(None, None).await, Some(401));
    assert_eq!(status(None, Some(site.token("admin"))).await, Some(200));
    assert_eq!(status(Some(&admin), None).await, Some(200));
    assert_eq!(status(Some(&viewer), None).await, Some(403));
    assert_eq!(status(Some(&admin), Some(site.token("viewer"))).await, Some(403));
    assert_eq!(status(Some(&admin), Some("nonsense")).await, Some(401));
    for certificate in [&foreign, &expired] {
        assert!(matches!(status(Some(certificate), None).await, None | Some(401)));
    }
    site.stop().await;
}

#[tokio::test]
async fn a_denied_upload_is_not_read() {
    let site = Secured::start().await;
    for (user, line, status) in [("", "POST /jars/upload", 401), ("viewer", "POST /run-async", 403)] {
        let request = site.request(user, line).header("expect", "100-continue");
        let request = request.header("content-type", "multipart/form-data; boundary=x");
        let body =
            stream::poll_fn(|_| -> std::task::Poll<Option<std::io::Result<String>>> { panic!("read") });
        assert_eq!(site.send(request, Body::from_stream(body)).await.status, status);
    }
    site.stop().await;
}

/// Also covers CVE-2024-51504: a client cannot evade the limit by forging `X-Forwarded-For`.
#[tokio::test]
async fn failures_are_limited_by_address_without_blocking_valid_tokens() {
    let mut site = Secured::new().await;
    site.add(Arc::new(site.kv.clone()), |options| options.auth_max_failures = 2).await;
    let from = async |address: &str, user: &str, claimed: &str| {
        let mut peer = Peer::default();
        peer.address = Some(address.parse().unwrap());
        let request = site.request(user, "GET /jars").header("x-forwarded-for", claimed);
        site.send(request.extension(peer), ()).await
    };
    assert_eq!(from("127.0.0.2:1", "bad", "127.0.0.7").await.status, 401);
    assert_eq!(from("127.0.0.2:2", "bad", "127.0.0.8").await.status, 401);
    let limited = from("127.0.0.2:3", "bad", "127.0.0.9").await;
    assert_response(&limited, 429, "from 127.0.0.2 (web.auth.max-failures)");
    assert!(limited.header("retry-after").is_some());
    assert_eq!(from("127.0.0.2:4", "viewer", "127.0.0.9").await.status, 200);
    assert_eq!(from("127.0.0.3:1", "bad", "127.0.0.2").await.status, 401);
    site.stop().await;
}

#[tokio::test]
async fn an_unsecured_dispatcher_forwards_no_token_to_flink() {
    let site = Secured::new().await;
    let mut cluster = Cluster::start(0).await;
    cluster.add_dispatcher_with_flink(site.flink.clone()).await;
    for (path, credential) in
        [("/a.js", format!("Bearer {}", site.token("admin"))), ("/b.js", "Basic eDp5".into())]
    {
        assert_eq!(cluster.send(0, "GET", path, &[("authorization", &credential)], vec![]).await.status, 200);
    }
    assert_eq!(*site.forwarded.lock(), ["GET /a.js", "GET /b.js AUTHORIZED"]);
    cluster.stop().await;
}
