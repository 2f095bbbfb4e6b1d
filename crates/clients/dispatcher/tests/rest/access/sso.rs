//! Tests single sign-on: logins with invalid tokens, the token exchange for CI pipelines, how sessions end, and the
//! validation of settings. A *rule* says which ID tokens a pipeline may exchange for a session.

use std::collections::HashMap;
use std::time::Duration;

use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, get_current_timestamp};
use serde_json::{Value, json};

use super::provider::{CLIENT, Provider, new_key, sign};
use super::secured::{ANONYMOUS, SecuredCluster, allow_any_auth_failures, assert_ok, assert_response};
use crate::support::TestResponse;

const NO_QUERY: &str = "";

/// Starts a provider and a cluster with two dispatchers. The group `dev` is a member of the team `pay`.
pub(super) async fn start() -> (SecuredCluster, Provider) {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    let provider = Provider::start().await;
    for _ in 0..2 {
        cluster.add_dispatcher_with(std::sync::Arc::new(cluster.kv.clone()), allow_any_auth_failures).await;
    }
    cluster.create_private_team("pay", &["group:dev=submitter"]).await;
    let settings = json!({ "issuer": provider.url, "client-id": CLIENT, "roles": { "ops": "admin" } });
    assert_ok(&cluster.send_json("admin", "PUT /sso/provider", &settings).await);
    (cluster, provider)
}

/// A browser login that has been redirected to the provider and has not returned yet.
struct PendingLogin {
    cookie: String,
    query: HashMap<String, String>,
}

impl PendingLogin {
    async fn start(cluster: &SecuredCluster, query: &str) -> Self {
        let response = cluster.call(ANONYMOUS, &format!("GET /ui/login/sso{query}")).await;
        let url = reqwest::Url::parse(response.header("location").expect(&response.text)).unwrap();
        let cookie = response.header("set-cookie").unwrap().split(';').next().unwrap().to_owned();
        Self { cookie, query: url.query_pairs().into_owned().collect() }
    }

    /// Returns the query string with which the provider redirects the browser back.
    fn response(&self, provider: &Provider) -> String {
        format!("code=c&state={}&iss={}", self.query["state"], provider.url)
    }

    /// Sends the callback to the last dispatcher. With two dispatchers, that is not the one that started the login.
    async fn finish(&self, cluster: &SecuredCluster, response: &str) -> TestResponse {
        let request = cluster
            .request(ANONYMOUS, &format!("GET /ui/login/callback?{response}"))
            .header("cookie", &self.cookie);
        crate::support::http::send_request(
            &cluster.dispatchers.last().unwrap().service,
            request.body(Default::default()).unwrap(),
        )
        .await
    }
}

/// Signs in with the ID token that `forge` builds from the login's nonce.
pub(super) async fn sign_in_with(
    cluster: &SecuredCluster,
    provider: &Provider,
    forge: impl FnOnce(&str) -> String,
) -> TestResponse {
    let pending = PendingLogin::start(cluster, NO_QUERY).await;
    provider.published.lock().id_token = forge(&pending.query["nonce"]);
    pending.finish(cluster, &pending.response(provider)).await
}

/// Signs in with a valid ID token whose claims are overridden by `changes`.
pub(super) async fn sign_in(cluster: &SecuredCluster, provider: &Provider, changes: Value) -> TestResponse {
    let forge = |nonce: &str| {
        let mut changes = changes;
        changes.as_object_mut().unwrap().entry("nonce").or_insert(json!(nonce));
        provider.token(&changes)
    };
    sign_in_with(cluster, provider, forge).await
}

/// Returns the session token from the cookie of a successful login.
#[track_caller]
pub(super) fn session_of(response: &TestResponse) -> String {
    let cookie = response.header("set-cookie").expect(&response.text);
    assert_eq!(response.header("cache-control"), Some("no-store"));
    cookie.strip_prefix("metastore-token=").unwrap().split(';').next().unwrap().to_owned()
}

#[track_caller]
pub(super) fn assert_rejected(response: &TestResponse, cause: &str) {
    assert_response(response, 403, cause);
    assert_eq!(response.header("set-cookie"), None);
}

#[tokio::test]
async fn a_session_has_the_roles_of_its_groups_and_survives_a_provider_outage() {
    let (cluster, provider) = start().await;
    let session = session_of(&sign_in(&cluster, &provider, json!({})).await);
    let caller = cluster.call(&session, "GET /whoami").await.json;
    assert_eq!(caller["user"], "carol@example.com");
    assert_eq!(caller["role"], "viewer");
    assert_eq!(caller["credential"], "session");
    assert_eq!(caller["teams"], json!({ "pay": "submitter" }));
    // The group `ops` has the role admin. A single group may be a string, and an address may contain `'` and `+`.
    let admin = session_of(
        &sign_in(&cluster, &provider, json!({ "email": "o'dan+x@example.com", "groups": "ops" })).await,
    );
    assert_rejected(
        &sign_in(&cluster, &provider, json!({ "email": "guest@example.com", "groups": ["guests"] })).await,
        "has no role and is in no team",
    );
    assert_rejected(&sign_in(&cluster, &provider, json!({ "email_verified": false })).await, "not verified");
    assert_rejected(&sign_in(&cluster, &provider, json!({ "email": "team:pay" })).await, "is no user name");

    // Without the provider, sessions keep working and follow role changes, but new logins fail.
    provider.stop();
    assert_ok(&cluster.send(cluster.request(&format!("{session}/pay"), "PUT /secrets/db"), "x").await);
    assert_response(&sign_in(&cluster, &provider, json!({})).await, 502, "failed to call");
    assert_ok(&cluster.call(&admin, "PUT /teams/pay/members/group:dev?role=viewer").await);
    assert_eq!(cluster.call(&session, "DELETE /secrets/db").await.status, 403);

    // An admin can end sessions.
    assert_response(&cluster.call(&admin, "GET /sso/sessions").await, 200, "carol@example.com");
    assert_ok(&cluster.call(&admin, "DELETE /sso/sessions/carol@example.com").await);
    cluster.revoke("o'dan+x@example.com").await;
    // A dispatcher caches a valid session for 500 ms.
    tokio::time::sleep(Duration::from_millis(600)).await;
    for ended in [session, admin] {
        assert_eq!(cluster.call(&ended, "GET /whoami").await.status, 401);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_token_with_a_wrong_claim_or_signature_is_rejected() {
    let (cluster, provider) = start().await;
    let now = get_current_timestamp();
    for (changes, cause) in [
        (json!({ "iss": "https://other.example" }), "its issuer is not"),
        (json!({ "aud": "another-client" }), "its audience is not"),
        (json!({ "aud": null }), "lacks the claim aud"),
        (json!({ "aud": [CLIENT, "another-client"] }), "issued to another client"),
        (json!({ "azp": "another-client" }), "issued to another client"),
        (json!({ "nonce": "0".repeat(32) }), "nonce of another login"),
        (json!({ "nonce": null }), "nonce of another login"),
        (json!({ "exp": now - 120 }), "it has expired"),
        (json!({ "exp": null }), "lacks the claim exp"),
        (json!({ "nbf": now + 120 }), "has not begun"),
    ] {
        assert_rejected(&sign_in(&cluster, &provider, changes).await, cause);
    }
    let claims = |nonce: &str| provider.claims(&json!({ "nonce": nonce }));
    // Algorithm confusion: sign with HMAC, with the provider's public key as the secret. `keys[0]` is a key of unknown type.
    let public_key = provider.published.lock().keys[1].to_string();
    let with_hmac = |nonce: &str| {
        let header = Header { kid: Some("first".into()), ..Header::new(Algorithm::HS256) };
        encode(&header, &claims(nonce), &EncodingKey::from_secret(public_key.as_bytes()).unwrap()).unwrap()
    };
    assert_rejected(&sign_in_with(&cluster, &provider, with_hmac).await, "its algorithm is not");
    // The header is {"alg":"none"}.
    let unsigned =
        |nonce: &str| format!("eyJhbGciOiJub25lIn0.{}.", with_hmac(nonce).split('.').nth(1).unwrap());
    assert_rejected(&sign_in_with(&cluster, &provider, unsigned).await, "its algorithm is not");
    let with_other_key = |nonce: &str| sign(&new_key("first"), &claims(nonce));
    assert_rejected(&sign_in_with(&cluster, &provider, with_other_key).await, "no key of");
    assert_eq!(cluster.call("admin", "GET /sso/sessions").await.json["sessions"], json!([]));
    cluster.stop().await;
}

#[tokio::test]
async fn only_the_browser_that_started_a_login_can_finish_it_and_no_redirect_leaves_the_site() {
    let (cluster, provider) = start().await;
    let (own, other) = (
        PendingLogin::start(&cluster, "?next=/ui/runs%3Fq%3Da.b").await,
        PendingLogin::start(&cluster, NO_QUERY).await,
    );
    assert_eq!(own.query["code_challenge_method"], "S256");
    provider.published.lock().id_token = provider.token(&json!({ "nonce": own.query["nonce"] }));
    let state = &own.query["state"];
    for (response, cause) in [
        (other.response(&provider), "state of another login"),
        (format!("code=c&iss={}", provider.url), "state of another login"),
        (format!("code=c&state={state}"), "not from the issuer"),
        (format!("code=c&state={state}&iss=https://other.example"), "not from the issuer"),
        (
            format!("state={state}&error=access_denied&error_description=%3Cimg%3E"),
            "access_denied: &lt;img&gt;",
        ),
    ] {
        assert_rejected(&own.finish(&cluster, &response).await, cause);
    }
    assert_rejected(
        &cluster.call(ANONYMOUS, &format!("GET /ui/login/callback?{}", own.response(&provider))).await,
        "no login in progress",
    );
    assert_eq!(
        own.finish(&cluster, &own.response(&provider)).await.header("location"),
        Some("/ui/runs?q=a.b")
    );

    for next in ["//other.example", "https://other.example", "/ui/../jobs", "/%5Cother.example"] {
        let pending = PendingLogin::start(&cluster, &format!("?next={next}")).await;
        provider.published.lock().id_token = provider.token(&json!({ "nonce": pending.query["nonce"] }));
        assert_eq!(
            pending.finish(&cluster, &pending.response(&provider)).await.header("location"),
            Some("/ui/"),
            "{next}"
        );
    }
    // A command-line client may ask only for a redirect to a loopback address.
    for url in
        ["https://other.example/callback", "http://127.0.0.1@other.example/", "http://localhost.example/"]
    {
        assert_response(
            &cluster.send_json(ANONYMOUS, "POST /sso/start", &json!({ "redirect-uri": url })).await,
            400,
            "loopback",
        );
    }
    cluster.stop().await;
}

#[tokio::test]
async fn rotated_keys_apply_at_once_and_unknown_ones_cause_few_downloads() {
    let (cluster, mut provider) = start().await;
    let rule = json!({
        "issuer": provider.url, "audience": CLIENT, "claims": { "sub": "42" },
    });
    assert_ok(&cluster.send_json("admin", "PUT /sso/rules/ci", &rule).await);
    let old = provider.token(&json!({}));
    // The first rotation changes the key id. The second replaces the key under the same id.
    for id in ["second", "second"] {
        session_of(&sign_in(&cluster, &provider, json!({})).await);
        provider.rotate(id);
    }
    session_of(&sign_in(&cluster, &provider, json!({})).await);
    assert_response(&exchange(&cluster, "ci", &provider.token(&json!({}))).await, 200, "mst_");

    // `old` is signed with a key that is no longer published. Such tokens cause at most one download a second.
    let before = provider.published.lock().key_downloads;
    for response in futures_util::future::join_all((0..20).map(|_| exchange(&cluster, "ci", &old))).await {
        assert_response(&response, 403, "no key of");
    }
    assert!(provider.published.lock().key_downloads - before <= 3);
    cluster.stop().await;
}

#[tokio::test]
async fn five_hundred_groups_fit_into_a_session() {
    let (cluster, provider) = start().await;
    let groups: Vec<_> =
        (0..500).map(|number| format!("CN=group {number},OU=Groups,DC=example,DC=com")).collect();
    cluster.create_public_team("last", &[&format!("group:{}=admin", groups[499])]).await;
    let response = sign_in(&cluster, &provider, json!({ "groups": groups })).await;
    assert!(response.header("set-cookie").unwrap().len() < 200, "the groups must not be in the cookie");
    assert_eq!(
        cluster.call(&session_of(&response), "GET /whoami").await.json["teams"],
        json!({ "last": "admin" })
    );

    // If the ID token has no groups, they come from userinfo. The user name still comes from the ID token.
    provider.published.lock().userinfo =
        json!({ "sub": "42", "groups": groups, "email": "other@example.com" });
    let session = session_of(&sign_in(&cluster, &provider, json!({ "groups": null })).await);
    let caller = cluster.call(&session, "GET /whoami").await.json;
    assert_eq!(caller["user"], "carol@example.com");
    assert_eq!(caller["teams"], json!({ "last": "admin" }));
    provider.published.lock().userinfo["sub"] = json!("43");
    assert_rejected(&sign_in(&cluster, &provider, json!({ "groups": null })).await, "describes another user");
    cluster.stop().await;
}

/// Exchanges a pipeline's ID token for a session of `user`.
pub(super) async fn exchange(cluster: &SecuredCluster, user: &str, token: &str) -> TestResponse {
    cluster.send_json(ANONYMOUS, "POST /sso/exchange", &json!({ "user": user, "token": token })).await
}

#[tokio::test]
async fn a_pipeline_gets_a_short_session_by_the_claims_of_its_token() {
    let (cluster, provider) = start().await;
    let rule = |claims: Value| {
        json!({
            "issuer": provider.url, "audience": "deploy", "claims": claims, "session-ttl": "2s",
        })
    };
    // Each of these rules would match the pipelines of strangers.
    for claims in [
        json!({}),
        json!({ "aud": "deploy" }),
        json!({ "repository": "*" }),
        json!({ "repository": "*/prices" }),
    ] {
        assert_response(
            &cluster.send_json("admin", "PUT /sso/rules/ci", &rule(claims)).await,
            400,
            "claims: ",
        );
    }
    let claims =
        json!({ "repository": "example/prices", "ref": "refs/tags/v*", "kubernetes.io.protected": "true" });
    assert_ok(&cluster.send_json("admin", "PUT /sso/rules/ci", &rule(claims)).await);
    assert_ok(&cluster.call("admin", "PUT /teams/pay/members/ci?role=submitter").await);
    let token = |changes: Value| {
        let mut claims = json!({
            "aud": "deploy", "repository": "example/prices", "ref": "refs/tags/v1", "kubernetes.io": { "protected": true },
        });
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        provider.token(&claims)
    };
    for (changes, cause) in [
        (json!({ "repository": "example/prices-fork" }), "repository"),
        (json!({ "ref": "refs/heads/main" }), "ref"),
        (json!({ "ref": null }), "ref"),
        (json!({ "aud": CLIENT }), "audience"),
        (json!({ "exp": 1 }), "expired"),
    ] {
        assert_response(&exchange(&cluster, "ci", &token(changes)).await, 403, cause);
    }
    assert_response(&exchange(&cluster, "alice", &token(json!({}))).await, 403, "has no rule");
    let session =
        exchange(&cluster, "ci", &token(json!({}))).await.json["token"].as_str().unwrap().to_owned();
    assert_ok(&cluster.send(cluster.request(&format!("{session}/pay"), "PUT /secrets/db"), "x").await);
    // The pipeline is a submitter only in the team. Its session then expires after the `session-ttl` of 2 s.
    assert_eq!(cluster.send(cluster.request(&session, "PUT /secrets/own"), "x").await.status, 403);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_response(&cluster.call(&session, "GET /whoami").await, 401, "expired");
    cluster.stop().await;
}

#[tokio::test]
async fn invalid_provider_settings_are_rejected() {
    let (cluster, provider) = start().await;
    for (changes, status, cause) in [
        (json!({ "issuer": "http://login.example" }), 400, "must use https"),
        (json!({ "issuer": "login.example" }), 400, "expected a URL"),
        (json!({ "issuer": format!("{}/", provider.url) }), 502, "names the issuer"),
        (json!({ "issuer": format!("{}/realm", provider.url) }), 502, "404"),
        (json!({ "client-id": " " }), 400, "client-id is missing"),
        (json!({ "clientid": "a" }), 400, "did you mean"),
        (json!({ "ca": "text" }), 400, "PEM"),
        (json!({ "session-ttl": "31d" }), 400, "1s to 30d"),
        (json!({ "client-secret-name": "absent" }), 409, "does not exist"),
    ] {
        let mut settings = json!({ "issuer": provider.url, "client-id": CLIENT });
        settings.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        assert_response(&cluster.send_json("admin", "PUT /sso/provider", &settings).await, status, cause);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_providers_client_secret_cannot_be_transferred_or_deleted() {
    let (cluster, provider) = start().await;
    assert_ok(&cluster.send(cluster.request("admin", "PUT /secrets/client"), "x").await);
    let settings = json!({ "issuer": provider.url, "client-id": CLIENT, "client-secret-name": "client" });
    assert_ok(&cluster.send_json("admin", "PUT /sso/provider", &settings).await);
    assert_eq!(cluster.call("admin", "POST /teams/pay/transfer?from=admin").await.json["moved"], json!({}));
    assert_eq!(
        super::teams::record(&cluster, "/run-secret/client").await["allowed"].as_array().map_or(0, Vec::len),
        0
    );
    assert_response(&cluster.call("admin", "DELETE /secrets/client").await, 409, "every login needs");
    // Independently of the secret: logins lowercase an email address, so a member with upper case could never match.
    let added = cluster.call("admin", "PUT /teams/pay/members/Carol@example.com?role=admin").await;
    assert_response(&added, 400, "lower case");
    cluster.stop().await;
}

#[tokio::test]
async fn a_likely_mistaken_setting_is_rejected_but_only_warned_about_if_already_stored() {
    let (cluster, provider) = start().await;
    // This rule names no repository, so it would match the branch `main` of any repository.
    let rule = json!({
        "issuer": provider.url, "audience": CLIENT, "claims": { "ref": "main" },
    });
    let roles = json!({ "issuer": provider.url, "client-id": CLIENT, "roles": { "group:ops": "admin" } });
    for (line, body, remedy) in [
        ("PUT /sso/rules/ci", &rule, "repository=OWNER/NAME"),
        ("PUT /sso/provider", &roles, "--role ops=admin"),
        ("PUT /quotas/pay", &json!({}), "write team:pay"),
        ("PUT /quotas/Carol@example.com", &json!({}), "write carol@example.com"),
        ("PUT /secrets/db?allow=bob,pay", &json!({}), "write team:pay"),
        ("PUT /teams/pay/members/group:a,group:b?role=viewer", &json!({}), "write group:a and group:b"),
    ] {
        assert_response(&cluster.send_json("admin", line, body).await, 400, remedy);
    }
    // `ops` is a known group, but could also be a user who has not signed in yet, so it only gets a warning.
    let added = cluster.call("admin", "PUT /teams/pay/members/ops?role=viewer").await;
    assert!(added.header("warning").unwrap().contains("write group:ops"));

    // A rule that is already stored keeps working, with a warning.
    cluster.put("/login/rule/ci", &json!({ "v": 1, "settings": rule })).await;
    assert_response(&exchange(&cluster, "ci", &provider.token(&json!({ "ref": "main" }))).await, 200, "mst_");
    let repeated = cluster.send_json("admin", "PUT /sso/rules/ci", &rule).await;
    assert!(repeated.status == 200 && repeated.header("warning").unwrap().contains("other repositories"));
    let warnings = records::rights::warnings(&cluster.kv.snapshot().into()).unwrap();
    assert!(warnings.len() == 1 && warnings[0].starts_with("the rule of pipeline ci"), "{warnings:?}");
    cluster.stop().await;
}
