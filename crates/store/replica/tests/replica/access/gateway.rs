//! Tests authentication with tokens and client certificates on the JSON gateway.

use serde_json::Value;
use testkit::pki::TestCert;
use tls_kit::Role;

use super::{Store, enable_auth};
use crate::http::HttpResponse;
use crate::protocol::NO_HEADERS;

/// The body of a put to `/job/a`.
const PUT: &str = r#"{"key":"L2pvYi9h"}"#;
/// The body of a put to `k`, a key that only an administrator may write.
const PUT_ELSEWHERE: &str = r#"{"key":"aw=="}"#;

impl Store {
    /// Posts `body` to `/v3/{route}` and returns the HTTP status and the response body.
    async fn post(
        &self,
        cert: Option<&TestCert>,
        route: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> HttpResponse {
        let mut request =
            self.pki.http_client(cert).post(format!("{}/v3/{route}", self.url())).body(body.to_owned());
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = request.send().await.unwrap();
        HttpResponse { status: response.status().as_u16(), body: response.text().await.unwrap() }
    }
}

#[tokio::test]
async fn a_certificate_has_the_same_permissions_on_the_gateway_as_over_grpc() {
    let store = Store::secured().await;
    let [admin, node, viewer] =
        [Role::Admin, Role::Node, Role::Viewer].map(|role| store.pki.issue(role.name(), Some(role)));
    // `nothing` is a route that does not exist. Credentials are checked before the route and the body.
    for (cert, route, body, expected) in [
        (None, "kv/put", PUT, 401),
        (None, "kv/put", "the body is not parsed", 401),
        (None, "watch", "{}", 401),
        (None, "maintenance/snapshot", "", 401),
        (None, "nothing", "", 401),
        (Some(&viewer), "kv/range", PUT, 403),
        (Some(&node), "kv/put", PUT, 200),
        (Some(&node), "kv/put", PUT_ELSEWHERE, 403),
        (Some(&node), "auth/user/list", "", 403),
        (Some(&admin), "kv/put", PUT_ELSEWHERE, 200),
        (Some(&admin), "maintenance/snapshot", "", 200),
        (Some(&admin), "nothing", "", 404),
    ] {
        let HttpResponse { status, body: text } = store.post(cert, route, NO_HEADERS, body).await;
        assert_eq!(status, expected, "{route} {body}: {text}");
    }
    // This header marks a request that another gateway has proxied, so the certificate does not identify the caller.
    assert_eq!(store.post(Some(&admin), "kv/put", &[("grpcgateway-accept", "*/*")], PUT).await.status, 401);
}

#[tokio::test]
async fn with_etcds_client_cert_auth_only_a_token_is_a_credential() {
    let store = Store::start(|options| options.client_cert_auth = true).await;
    let root = store.pki.issue("root", None);
    // Store authentication is still disabled, so any request succeeds.
    assert_eq!(store.post(Some(&root), "kv/put", NO_HEADERS, PUT).await.status, 200);
    enable_auth(store.anonymous()).await;
    // As in etcd, once authentication is enabled the gateway rejects a certificate that has a common name.
    let HttpResponse { status, body: text } = store.post(Some(&root), "kv/put", NO_HEADERS, PUT).await;
    assert!(status == 400 && text.starts_with("CommonName"), "{status} {text}");
    let login = store
        .post(None, "auth/authenticate", NO_HEADERS, r#"{"name":"alice","password":"alice"}"#)
        .await
        .body;
    let login: Value = serde_json::from_str(&login).unwrap();
    let token = login["token"].as_str().unwrap();
    for (header, value, body, expected) in [
        ("authorization", token, PUT, 200),
        ("grpc-metadata-token", token, PUT, 200),
        ("authorization", token, PUT_ELSEWHERE, 403),
        ("authorization", "wrong", PUT, 401),
        // A cookie is not a credential, and etcd's status for a missing token is 400.
        ("cookie", &format!("token={token}"), PUT, 400),
    ] {
        let HttpResponse { status, body: text } = store.post(None, "kv/put", &[(header, value)], body).await;
        assert_eq!(status, expected, "{header} {body}: {text}");
    }
}
