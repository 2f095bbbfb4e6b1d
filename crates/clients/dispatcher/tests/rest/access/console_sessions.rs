//! Tests the sessions of browsers that have logged in with a token.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use client_runtime::now_ms;
use kv_client::testing::faulty::Fault;
use kv_client::{Kv as _, Stored};
use records::keys::SessionKey;
use records::record::{Token, UserRole};
use records::tokens::{self, Secret};
use records::{TxnBuilder, View, commit, logins};
use serde_json::json;
use tokio::time::sleep;

use super::provider::CLIENT;
use super::secured::{ANONYMOUS, SecuredCluster, assert_ok};
use super::sso::start;
use crate::support::http::send_request;
use crate::support::{D1, D2, TestResponse};

/// The end of a session must take effect within this time.
const REVOCATION_BOUND: Duration = Duration::from_secs(1);

async fn post_token(cluster: &SecuredCluster, token: &str) -> TestResponse {
    let request = cluster.request(ANONYMOUS, "POST /ui/login").header("sec-fetch-site", "same-origin");
    cluster.send(request, format!("token={token}")).await
}

/// Returns the value of the cookie.
async fn log_in(cluster: &SecuredCluster, token: &str) -> String {
    let response = post_token(cluster, token).await;
    let cookie = response.header("set-cookie").expect(&response.text);
    cookie.strip_prefix("metastore-token=").unwrap().split(';').next().unwrap().to_owned()
}

async fn browse(cluster: &SecuredCluster, dispatcher: usize, cookie: &str, line: &str) -> TestResponse {
    let request = cluster.request(ANONYMOUS, line).header("cookie", format!("metastore-token={cookie}"));
    send_request(&cluster.dispatchers[dispatcher].service, request.body(Body::empty()).unwrap()).await
}

/// Returns the status of a request with the cookie at both dispatchers.
async fn statuses(cluster: &SecuredCluster, cookie: &str) -> [u16; 2] {
    [
        browse(cluster, D1, cookie, "GET /whoami").await.status,
        browse(cluster, D2, cookie, "GET /whoami").await.status,
    ]
}

async fn stored_sessions(cluster: &SecuredCluster) -> Vec<Stored<Token>> {
    let view = View::load(&cluster.kv, logins::sessions_scope()).await.unwrap();
    view.all::<SessionKey>().unwrap().into_iter().map(|(_, session)| session).collect()
}

#[tokio::test]
async fn a_logout_ends_every_copy_of_its_cookie_and_nothing_else() {
    let (cluster, provider) = start().await;
    let token = cluster.token("alice");
    let (cookie, other) = (log_in(&cluster, token).await, log_in(&cluster, token).await);
    assert!(cookie != token && cookie != other);
    let caller = browse(&cluster, D2, &cookie, "GET /whoami").await.json;
    assert_eq!((&caller["user"], &caller["role"]), (&json!("alice"), &json!("submitter")));
    // A copy of the cookie cannot be exchanged for another one.
    assert_eq!(post_token(&cluster, &cookie).await.status, 403);

    // Without its token, such a session has no rights.
    let settings = View::load(&cluster.kv, logins::rights_scope([&"alice".to_owned()])).await.unwrap();
    assert!(stored_sessions(&cluster).await.iter().all(|it| logins::rights_of(&settings, it).is_err()));
    // A change of single sign-on deletes the sessions without rights, but not these.
    let rule = json!({ "issuer": provider.url, "audience": CLIENT, "claims": { "sub": "7" } });
    assert_ok(&cluster.send_json("admin", "PUT /sso/rules/ci", &rule).await);
    assert_eq!(statuses(&cluster, &cookie).await, [200, 200]);

    assert_eq!(browse(&cluster, D2, &cookie, "POST /ui/logout").await.status, 303);
    assert_eq!(browse(&cluster, D2, &cookie, "GET /whoami").await.status, 401);
    sleep(REVOCATION_BOUND).await;
    assert_eq!(statuses(&cluster, &cookie).await, [401, 401]);
    assert_eq!(cluster.call(&cookie, "GET /whoami").await.status, 401);
    assert_eq!(statuses(&cluster, &other).await, [200, 200]);
    assert_ok(&cluster.call("alice", "GET /whoami").await);
    cluster.stop().await;
}

#[tokio::test]
async fn a_session_ends_with_its_token() {
    let (cluster, _provider) = start().await;
    let key_of = |token: &str| Secret::parse(token).unwrap().key();
    let mut logins = Vec::new();
    for _ in 0..4 {
        let token = cluster.create_token("carol", UserRole::Viewer, None).await;
        logins.push((key_of(&token), log_in(&cluster, &token).await));
    }
    let [revoked, deleted, expired, kept] = &logins[..] else { unreachable!() };

    let revoke = |view: &View| tokens::revoke(view, "carol", Some(&revoked.0.id));
    assert_eq!(
        commit(&cluster.kv, &tokens::scope_of("carol"), revoke).await.unwrap().result,
        [revoked.0.id.as_str()]
    );
    assert_eq!(stored_sessions(&cluster).await.len(), 3);
    // An operator deletes only the token's record.
    let delete = |_: &View| Ok(TxnBuilder::new().delete(&deleted.0).returning(()));
    commit(&cluster.kv, &tokens::scope(), delete).await.unwrap();
    let expire = |view: &View| {
        let mut token = view.get(&expired.0)?.unwrap().value;
        token.expires_at_ms = Some(now_ms());
        Ok(TxnBuilder::new().put(&expired.0, &token).returning(()))
    };
    commit(&cluster.kv, &tokens::scope(), expire).await.unwrap();
    sleep(REVOCATION_BOUND).await;
    for (_, cookie) in [revoked, deleted, expired] {
        assert_eq!(statuses(&cluster, cookie).await, [401, 401]);
    }
    assert_eq!(statuses(&cluster, &kept.1).await, [200, 200]);
    cluster.stop().await;
}

#[tokio::test]
async fn sessions_are_limited_and_share_a_lease() {
    let (cluster, _provider) = start().await;
    let first = log_in(&cluster, cluster.token("viewer")).await;
    for _ in 0..64 {
        log_in(&cluster, cluster.token("viewer")).await;
    }
    let sessions = stored_sessions(&cluster).await;
    assert_eq!((sessions.len(), statuses(&cluster, &first).await), (64, [401, 401]));
    assert!(sessions.iter().all(|it| it.expires_at_ms == Some(it.created_at_ms + 12 * 3_600_000)));
    let lease = sessions[0].lease;
    assert!(sessions.iter().all(|it| it.lease == lease));
    assert!(cluster.kv.lease_time_to_live(lease).await.unwrap().unwrap() < Duration::from_secs(13 * 3600));
    cluster.stop().await;
}

#[tokio::test]
async fn a_login_that_cannot_be_stored_works_at_its_dispatcher_until_the_logout() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
    store.fail_writes("/login/session/", Fault::NoSpace, u32::MAX);
    let (admin, viewer) =
        (log_in(&cluster, cluster.token("admin")).await, log_in(&cluster, cluster.token("viewer")).await);
    for cookie in [&admin, &viewer] {
        assert_eq!(statuses(&cluster, cookie).await, [200, 401]);
    }
    assert_eq!(browse(&cluster, D1, &admin, "POST /ui/logout").await.status, 303);
    cluster.revoke("viewer").await;
    sleep(REVOCATION_BOUND).await;
    for cookie in [&admin, &viewer] {
        assert_eq!(statuses(&cluster, cookie).await, [401, 401]);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_logout_that_the_store_misses_says_so() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    let cookie = log_in(&cluster, cluster.token("alice")).await;
    store.set_unreachable(true);
    let response = browse(&cluster, D1, &cookie, "POST /ui/logout").await;
    assert!(response.status == 503 && response.text.contains("did not end its session"), "{}", response.text);
    assert!(response.header("set-cookie").unwrap().contains("Max-Age=0"));
    store.set_unreachable(false);
    cluster.stop().await;
}
