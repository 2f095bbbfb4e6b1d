//! Tests single sign-on: a user name belongs to one account, and some changes of the settings end sessions.
//!
//! A caller such as `"alice/pay"` is the user alice, acting on behalf of the team `pay`.

use records::record::UserRole;
use records::tokens::{self, NewToken, Secret};
use serde_json::{Value, json};
use tls_kit::Role;

use super::provider::{CLIENT, Provider};
use super::secured::{ANONYMOUS, SecuredCluster, assert_ok, assert_response, assert_status};
use super::sso::{assert_rejected, exchange, session_of, sign_in, start};

/// Configures the identity provider so that the claim `upn` is the user name and every person is a submitter. `changes`
/// overrides these settings.
async fn configure_provider(cluster: &SecuredCluster, provider: &Provider, changes: Value) {
    let mut settings = json!({
        "issuer": provider.url, "client-id": CLIENT, "user-claim": "upn", "roles": { "*": "submitter" },
    });
    settings.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    assert_ok(&cluster.send_json("admin", "PUT /sso/provider", &settings).await);
}

#[tokio::test]
async fn a_login_gets_the_name_of_another_credential_only_after_an_admin_links_it() {
    let (cluster, provider) = start().await;
    configure_provider(&cluster, &provider, json!({})).await;
    // A name stays reserved after its credential is gone, so also cover a deleted pipeline rule and a revoked token.
    let rule = json!({
        "issuer": provider.url, "audience": CLIENT, "claims": { "sub": "7" },
    });
    for line in ["PUT /sso/rules/ci", "PUT /sso/rules/old-ci", "DELETE /sso/rules/old-ci"] {
        assert_ok(&cluster.send_json("admin", line, &rule).await);
    }
    cluster.revoke("bob").await;
    // A session loses its name once a certificate with that name is used.
    let robot_session = session_of(&sign_in(&cluster, &provider, json!({ "upn": "robot" })).await);
    let request = cluster
        .request(ANONYMOUS, "PUT /secrets/own")
        .extension(cluster.peer_with("robot", Some(Role::Submitter)));
    assert_ok(&cluster.send(request, "x").await);
    assert_response(&cluster.call(&robot_session, "DELETE /secrets/own").await, 401, "another credential");

    // A name that a certificate, token or pipeline has used is available only while it is linked to the account.
    // The provider's default account has the subject 42. `admin` is always reserved for the cluster's first certificate.
    for (name, holder) in [
        ("admin", "certificate"),
        ("robot", "certificate"),
        ("alice", "token"),
        ("bob", "token"),
        ("ci", "pipeline"),
        ("old-ci", "pipeline"),
    ] {
        assert_rejected(
            &sign_in(&cluster, &provider, json!({ "upn": name })).await,
            &format!("belongs to a {holder}"),
        );
        assert_ok(&cluster.call("admin", &format!("PUT /sso/people/{name}?subject=42")).await);
        assert_rejected(
            &sign_in(&cluster, &provider, json!({ "upn": name, "sub": "43" })).await,
            "another account",
        );
        let session = session_of(&sign_in(&cluster, &provider, json!({ "upn": name })).await);
        assert_eq!(cluster.call(&session, "GET /whoami").await.json["role"], "submitter");
        assert_ok(&cluster.call("admin", &format!("DELETE /sso/people/{name}")).await);
        assert_rejected(
            &sign_in(&cluster, &provider, json!({ "upn": name })).await,
            &format!("belongs to a {holder}"),
        );
    }

    // Linking a name that no other credential has used does not let a later pipeline or token take it.
    assert_ok(&cluster.call("admin", "PUT /sso/people/deployer?subject=42").await);
    session_of(&sign_in(&cluster, &provider, json!({ "upn": "deployer" })).await);
    assert_response(
        &cluster.send_json("admin", "PUT /sso/rules/deployer", &rule).await,
        409,
        "sso link deployer",
    );
    let token = NewToken::new(Secret::from_random([1; 32]), "deployer", UserRole::Viewer, 1);
    assert!(
        tokens::create(&cluster.kv.snapshot().into(), &token).unwrap_err().text.contains("sso link deployer")
    );
    cluster.stop().await;
}

#[tokio::test]
async fn an_email_address_is_lowercased_unless_its_user_owns_objects_under_another_spelling() {
    let (cluster, provider) = start().await;
    configure_provider(&cluster, &provider, json!({})).await;
    // This user already owns an object under a mixed-case name, so every login keeps that spelling.
    let secret = json!({
        "v": 1, "value": { "key_id": "", "ciphertext": "" }, "updated_at_ms": 0, "created_by": "Old@Example.com",
    });
    cluster.put("/run-secret/old", &secret).await;
    // The form of a guest's user name in Entra ID.
    let guest = "First.Last_subsidiary.example.com#EXT#@contoso-tenant.onmicrosoft.example";
    assert_ok(&cluster.call("admin", "PUT /sso/people/Tied@Example.com?subject=42").await);
    for (sent, name) in [
        ("TIED@example.com", "tied@example.com"),
        ("Old@Example.com", "Old@Example.com"),
        ("OLD@example.com", "Old@Example.com"),
        (guest, &guest.to_lowercase()),
    ] {
        let session = session_of(&sign_in(&cluster, &provider, json!({ "upn": sent })).await);
        assert_eq!(cluster.call(&session, "GET /whoami").await.json["user"], name);
        assert_rejected(
            &sign_in(&cluster, &provider, json!({ "upn": sent.to_uppercase(), "sub": "43" })).await,
            "another account",
        );
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_session_ends_when_the_settings_that_authenticated_it_change() {
    let (cluster, provider) = start().await;
    let other = Provider::start().await;
    for change in [
        json!({ "client-id": "new" }),
        json!({ "user-claim": "email" }),
        json!({ "groups-claim": "roles" }),
        json!({ "issuer": other.url }),
    ] {
        configure_provider(&cluster, &provider, json!({})).await;
        let session = session_of(&sign_in(&cluster, &provider, json!({ "upn": "carol" })).await);
        // These settings did not authenticate the session, so it survives. The shorter TTL applies to it.
        configure_provider(&cluster, &provider, json!({ "session-ttl": "1h", "scopes": [] })).await;
        let expires_at = cluster.call(&session, "GET /whoami").await.json["expires-at"].as_u64().unwrap();
        assert!(expires_at <= client_runtime::now_ms() + 3_600_000);
        configure_provider(&cluster, &provider, change).await;
        assert_response(&cluster.call(&session, "GET /whoami").await, 401, "provider was removed or changed");
        // Restoring the settings does not revive the session.
        configure_provider(&cluster, &provider, json!({})).await;
        assert_status(&cluster.call(&session, "GET /whoami").await, 401);
    }
    // The same subject at another issuer is another account, so it does not get carol's name.
    configure_provider(&cluster, &provider, json!({ "issuer": other.url })).await;
    assert_rejected(&sign_in(&cluster, &other, json!({ "upn": "carol" })).await, "another account");

    // The same holds for a pipeline's session and its rule.
    let rule = json!({ "issuer": provider.url, "audience": CLIENT, "claims": { "sub": "42" } });
    for (field, value) in [
        ("issuer", json!(other.url)),
        ("audience", json!("new")),
        ("claims", json!({ "sub": "42", "ref": "a" })),
    ] {
        assert_ok(&cluster.send_json("admin", "PUT /sso/rules/ci", &rule).await);
        let session = exchange(&cluster, "ci", &provider.token(&json!({}))).await.json["token"].take();
        let mut changed = rule.clone();
        changed[field] = value;
        assert_ok(&cluster.send_json("admin", "PUT /sso/rules/ci", &changed).await);
        assert_response(
            &cluster.call(session.as_str().unwrap(), "GET /whoami").await,
            401,
            "no longer accepts",
        );
    }
    assert_eq!(cluster.call("admin", "GET /sso/sessions").await.json["sessions"], json!([]));
    cluster.stop().await;
}

#[tokio::test]
async fn an_object_has_the_rights_of_its_owners_groups_but_not_of_the_role_admin() {
    let (cluster, provider) = (SecuredCluster::start().await, Provider::start().await);
    configure_provider(&cluster, &provider, json!({ "roles": { "*": "admin" } })).await;
    cluster.create_private_team("pay", &["group:pay=viewer"]).await;
    cluster.send_file("admin/pay", "PUT /icp/models/1.0.0", "weights", b"1").await;
    assert_ok(&cluster.send(cluster.request("alice", "PUT /secrets/pw"), "x").await);
    let log_in = async |groups: Value| {
        session_of(&sign_in(&cluster, &provider, json!({ "upn": "carol", "groups": groups })).await)
    };
    // Carol has the role admin and is in the group `pay`. Her jobs may use its package, but not the secret of alice.
    // The groups claim here is an object whose values say whether she is a member.
    let session = log_in(json!({ "pay": true })).await;
    let run =
        json!({ "jarId": cluster.upload("admin").await, "mode": "application", "packages": ["models"] });
    for (line, mut body) in [
        ("PUT /deployments/d", json!({ "run": run, "upgrade-mode": "stateless" })),
        ("PUT /schedules/s", json!({ "run": run, "cron": "@yearly" })),
    ] {
        assert_ok(&cluster.send_json(&session, line, &body).await);
        body["run"]["secretEnv"] = json!({ "PW": "pw" });
        assert_response(&cluster.send_json(&session, line, &body).await, 403, "--allow carol");
    }
    assert_ok(&cluster.call(&session, "POST /schedules/s/trigger").await);
    let warnings = || {
        let all = records::rights::warnings(&cluster.kv.snapshot().into()).unwrap();
        all.iter().filter(|text| text.contains("cannot start its next job: user carol")).count()
    };
    assert_eq!(warnings(), 0);

    // After carol leaves the group, her objects can be stopped but start no new job.
    let session = log_in(json!({ "pay": false })).await;
    for line in ["POST /deployments/d/restart", "POST /schedules/s/trigger", "POST /schedules/s/resume"] {
        assert_response(&cluster.call(&session, line).await, 403, "may not use package models");
    }
    for line in ["POST /deployments/d/suspend", "POST /schedules/s/pause"] {
        assert_ok(&cluster.call(&session, line).await);
    }
    assert_eq!(warnings(), 2, "one for the deployment and one for the schedule");
    cluster.stop().await;
}

#[tokio::test]
async fn a_session_of_0_2_0_has_ended() {
    let (cluster, provider) = start().await;
    configure_provider(&cluster, &provider, json!({ "roles": { "ops": "admin" } })).await;
    // A session as 0.2.0 stored it: it has a fixed role, and lacks the claims from which rights are now derived.
    let session = json!({ "v": 1, "name": "carol", "role": "admin", "hash": "00", "is_session": true,
        "created_at_ms": client_runtime::now_ms(), "created_by": provider.url });
    cluster.put("/login/session/0123456789abcdef", &session).await;

    assert_eq!(cluster.call("admin", "GET /sso/sessions").await.json["sessions"], json!([]));
    cluster.stop().await;
}

#[tokio::test]
async fn a_pipeline_gets_the_secrets_of_a_former_user_only_on_request() {
    let (cluster, provider) = start().await;
    assert_ok(&cluster.send(cluster.request("bob", "PUT /secrets/db"), "sesame").await);
    cluster.revoke("bob").await;
    let rule = json!({ "issuer": provider.url, "audience": CLIENT, "claims": { "sub": "7" } });
    assert_response(&cluster.send_json("admin", "PUT /sso/rules/bob", &rule).await, 409, "owns secret db");
    assert_ok(&cluster.send_json("admin", "PUT /sso/rules/bob?inherit=true", &rule).await);
    // A rule that exists is changed without the parameter.
    assert_ok(&cluster.send_json("admin", "PUT /sso/rules/bob", &rule).await);
    cluster.stop().await;
}
