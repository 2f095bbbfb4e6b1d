//! Tests logins at providers that deviate from the specifications, as real ones do.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::prelude::{BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use serde_json::json;

use super::provider::{CLIENT, Provider, SecretLocation, new_key, sign};
use super::secured::{ANONYMOUS, SecuredCluster, assert_ok, assert_response, assert_status};
use super::sso::{assert_rejected, exchange, session_of, sign_in, sign_in_with, start};
use crate::support::TestResponse;

#[tokio::test]
async fn an_unverified_email_is_rejected_whether_the_id_token_or_userinfo_reports_it() {
    let (cluster, provider) = start().await;
    // Providers send this claim in various JSON types. None of these values counts as verified.
    for mark in [json!(false), json!("False"), json!(0), json!(""), json!([true, false])] {
        provider.published.lock().userinfo = json!({ "sub": "42" });
        assert_rejected(
            &sign_in(&cluster, &provider, json!({ "email_verified": mark })).await,
            "not verified",
        );
        provider.published.lock().userinfo["email_verified"] = mark;
        assert_rejected(&sign_in(&cluster, &provider, json!({})).await, "not verified");
    }
    // A signed userinfo response need not have an expiry, so remove `exp`.
    let verified = json!({ "email_verified": "True", "exp": null });
    // The userinfo response is an object of claims, a signed JWT, or an HTTP status. A successful login redirects (303).
    for (userinfo, status, cause) in [
        (json!({ "sub": 42, "email_verified": 1 }), 303, ""),
        (json!({ "sub": "42", "email": "other@example.com", "email_verified": true }), 403, "not verified"),
        (json!(provider.token(&verified)), 303, ""),
        (json!(provider.token(&json!({ "email_verified": false }))), 403, "not verified"),
        (json!(provider.token(&json!({ "aud": "another-client" }))), 403, "its audience is not"),
        (json!(sign(&new_key("first"), &provider.claims(&verified))), 403, "no key of"),
        // AD FS always returns 401, so the login proceeds. A user could provoke 403 or 429 to skip the check, so those
        // fail.
        (json!(401), 303, ""),
        (json!(403), 502, "userinfo"),
        (json!(429), 502, "userinfo"),
    ] {
        provider.published.lock().userinfo = userinfo;
        assert_response(&sign_in(&cluster, &provider, json!({})).await, status, cause);
    }
    cluster.stop().await;
}

/// Logs in with the device authorization flow.
async fn sign_in_on_device(cluster: &SecuredCluster, provider: &Provider) -> TestResponse {
    provider.published.lock().id_token = provider.token(&json!({}));
    let started = cluster.send_json(ANONYMOUS, "POST /sso/start", &json!({})).await;
    assert_response(&started, 200, "https://login.example/device");
    cluster.send_json(ANONYMOUS, "POST /sso/finish", &started.json["proof"]).await
}

#[tokio::test]
async fn a_confidential_client_uses_the_providers_auth_method_in_browser_and_device_flows() {
    let (cluster, provider) = start().await;
    assert_ok(&cluster.send(cluster.request("admin", "PUT /secrets/client"), "x").await);
    let settings = json!({ "issuer": provider.url, "client-id": CLIENT, "client-secret-name": "client" });
    assert_ok(&cluster.send_json("admin", "PUT /sso/provider", &settings).await);
    for location in [SecretLocation::AuthorizationHeader, SecretLocation::Body] {
        provider.published.lock().secret_location = Some(location);
        session_of(&sign_in(&cluster, &provider, json!({})).await);
        let finished = sign_in_on_device(&cluster, &provider).await;
        assert_response(&finished, 200, "mst_");
        assert_eq!(finished.header("cache-control"), Some("no-store"));
    }
    // The status must not be 502, because a client would retry with a device code that is already used.
    provider.published.lock().userinfo = json!(500);
    assert_response(&sign_in_on_device(&cluster, &provider).await, 403, "userinfo");
    cluster.stop().await;
}

#[tokio::test]
async fn a_token_can_be_signed_with_es512() {
    let (cluster, provider) = start().await;
    let [own, other] = [(); 2].map(|()| EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap());
    // After a one-byte tag, the key has two coordinates of 66 bytes. `x` is published with a leading zero and with padding.
    let (x, y) = own.public_key().as_ref()[1..].split_at(66);
    let with_zero = BASE64_URL_SAFE.encode([&[0], x].concat());
    provider
        .published
        .lock()
        .keys
        .push(json!({ "kty": "EC", "crv": "P-521", "x": with_zero, "y": BASE64.encode(y) }));
    for (key, header, status) in [
        (&own, r#"{"alg":"ES512"}"#, 303),
        (&other, r#"{"alg":"ES512"}"#, 403),
        // The header requires an extension that the dispatcher does not support.
        (&own, r#"{"alg":"ES512","crit":["b64"]}"#, 403),
    ] {
        let forge = |nonce: &str| {
            let claims = provider.claims(&json!({ "nonce": nonce })).to_string();
            let message = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
            format!(
                "{message}.{}",
                BASE64.encode(key.sign(&SystemRandom::new(), message.as_bytes()).unwrap())
            )
        };
        assert_status(&sign_in_with(&cluster, &provider, forge).await, status);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_rule_works_for_kubernetes_with_and_without_discovery() {
    let (cluster, mut provider) = start().await;
    let mut rule = json!({
        "issuer": provider.url, "audience": CLIENT, "claims": { "sub": "42" },
    });
    // A Kubernetes issuer has no login page, and may publish this URN in place of a URL.
    provider.published.lock().metadata["authorization_endpoint"] =
        json!("urn:kubernetes:programmatic_authorization");
    assert_ok(&cluster.send_json("admin", "PUT /sso/rules/ci", &rule).await);
    // Without discovery, the rule must contain the issuer's keys.
    provider.published.lock().metadata = json!(null);
    assert_response(&cluster.send_json("admin", "PUT /sso/rules/ci", &rule).await, 502, "--issuer-keys");
    let published = json!(provider.published.lock().keys);
    for (keys, status, cause) in [
        (json!([]), 400, "expected a JSON Web Key Set"),
        // A symmetric key is a secret, so a rule must not hold one.
        (json!([{ "kty": "oct", "k": "AA" }]), 400, "private key"),
        (published, 200, ""),
    ] {
        rule["keys"] = json!({ "keys": keys }).to_string().into();
        assert_response(&cluster.send_json("admin", "PUT /sso/rules/ci", &rule).await, status, cause);
    }
    assert_response(
        &exchange(&cluster, "ci", &provider.token(&json!({ "aud": [CLIENT] }))).await,
        200,
        "mst_",
    );
    // The keys in a rule do not follow a rotation.
    provider.rotate("second");
    assert_response(&exchange(&cluster, "ci", &provider.token(&json!({}))).await, 403, "no key of");
    cluster.stop().await;
}
