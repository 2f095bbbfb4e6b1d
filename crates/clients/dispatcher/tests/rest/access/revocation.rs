//! Tests that a revocation takes effect on every dispatcher, and also on requests in flight.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures_util::stream::{self, StreamExt as _};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

use super::secured::{ANONYMOUS, SecuredCluster, assert_ok, assert_response};
use crate::support::http::send_request;
use crate::support::{D1, D2};

/// A revocation must take effect within this time. A busy machine only waits longer, which cannot fail a test.
const REVOCATION_BOUND: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(15);

#[tokio::test]
async fn a_revocation_takes_effect_within_a_second_even_without_the_store() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    // Only d2 uses the store client that the test disconnects.
    let store = cluster.faulty_store();
    cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
    cluster.add_dispatcher(store.clone()).await;
    // This route does not read the store itself.
    let status = async |user: &str, dispatcher: usize| {
        let request = cluster.request(user, "GET /jobmanager/log").body(Body::empty()).unwrap();
        send_request(&cluster.dispatchers[dispatcher].service, request).await.status
    };
    for user in ["alice", "bob"] {
        assert_eq!(status(user, D1).await, 200);
        assert_eq!(status(user, D2).await, 200);
    }

    // d1 sees the revocation. d2 cannot know which tokens are still valid, so it accepts none.
    store.set_unreachable(true);
    cluster.revoke("alice").await;
    sleep(REVOCATION_BOUND).await;
    assert_eq!(status("alice", D1).await, 401);
    assert_eq!(status("alice", D2).await, 503);
    assert_eq!(status("bob", D1).await, 200);
    assert_eq!(status("bob", D2).await, 503);

    // With the store back, both dispatchers agree.
    store.set_unreachable(false);
    for (user, expected) in [("alice", 401), ("bob", 200)] {
        assert_eq!(status(user, D1).await, expected);
        assert_eq!(status(user, D2).await, expected);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_revocation_aborts_a_long_poll_a_stream_and_an_upload() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    assert_ok(&cluster.submit("alice", "t", &jar, json!({})).await);

    // The Flink mock sends one line of this log and never ends the response.
    let request = cluster.request("alice", "GET /jobmanager/logs/endless.log").body(Body::empty()).unwrap();
    let response = cluster.dispatchers[0].service.clone().oneshot(request).await.unwrap();
    let mut log = response.into_body().into_data_stream();
    assert_eq!(log.next().await.unwrap().unwrap(), "line\n");

    // The upload's body arrives only after the revocation has taken effect.
    let (started, has_started) = oneshot::channel();
    let (revoked, was_revoked) = oneshot::channel();
    let body = json!({ "triggerId": "late", "jarId": jar }).to_string();
    let late_body = stream::once(async move {
        started.send(()).unwrap();
        was_revoked.await.unwrap();
        sleep(REVOCATION_BOUND).await;
        Ok::<_, std::io::Error>(body)
    });
    let all = async {
        tokio::join!(
            cluster.call("alice", "GET /run-async/t?wait=5m"),
            log.next(),
            cluster.send(cluster.request("alice", "POST /run-async"), Body::from_stream(late_body)),
            async {
                has_started.await.unwrap();
                cluster.revoke("alice").await;
                revoked.send(()).unwrap();
            },
        )
    };
    let (wait, chunk, upload, ()) = timeout(DEADLINE, all).await.expect("the requests end");
    assert_response(&wait, 401, "revoked");
    assert!(chunk.unwrap().is_err());
    assert_response(&upload, 401, "revoked");
    assert_eq!(cluster.call("admin", "GET /run-async/late").await.status, 404);
    cluster.stop().await;
}

#[tokio::test]
async fn a_dispatcher_without_the_store_does_not_trust_a_cached_membership() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    cluster.create_private_team("pay", &["carol=viewer"]).await;
    let status = async |name| {
        let peer = cluster.peer_with(name, Some(tls_kit::Role::Viewer));
        cluster.send(cluster.request(ANONYMOUS, "GET /jobmanager/config").extension(peer), ()).await.status
    };
    assert_eq!(status("carol").await, 200);
    store.set_unreachable(true);
    sleep(REVOCATION_BOUND).await;
    // Carol's rights depend on a team record that may be stale. Dave is in no team, so his certificate alone decides.
    assert_eq!(status("carol").await, 503);
    assert_eq!(status("dave").await, 200);
    store.set_unreachable(false);
    cluster.stop().await;
}
