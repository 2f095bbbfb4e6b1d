//! Tests that a revocation takes effect on every dispatcher, and also on requests in flight.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures_util::stream::{self, StreamExt as _};
use meta_client::testing::faulty::Faulty;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

use super::secured::{Secured, assert_response};
use crate::support::http::send_request;

/// A revocation must take effect within this time. A busy machine only waits longer, which cannot fail a test.
const REVOCATION_BOUND: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(15);

#[tokio::test]
async fn a_revocation_takes_effect_within_a_second_even_without_the_store() {
    let mut site = Secured::new().await;
    let link = Arc::new(Faulty::new(site.kv.clone(), []));
    site.add(Arc::new(site.kv.clone()), |_| ()).await;
    site.add(link.clone(), |_| ()).await;
    // This route does not read the store itself.
    let statuses = async |user: &str| {
        let mut statuses = Vec::new();
        for dispatcher in &site.dispatchers {
            let request = site.request(user, "GET /jobmanager/log").body(Body::empty()).unwrap();
            statuses.push(send_request(&dispatcher.service, request).await.status);
        }
        statuses
    };
    assert_eq!((statuses("alice").await, statuses("bob").await), (vec![200, 200], vec![200, 200]));
    link.set_unreachable(true);
    site.revoke("alice").await;
    sleep(REVOCATION_BOUND).await;
    assert_eq!((statuses("alice").await, statuses("bob").await), (vec![401, 503], vec![200, 503]));
    link.set_unreachable(false);
    assert_eq!((statuses("alice").await, statuses("bob").await), (vec![401, 401], vec![200, 200]));
    site.stop().await;
}

#[tokio::test]
async fn a_revocation_aborts_a_long_poll_a_stream_and_an_upload() {
    let site = Secured::start().await;
    let jar = site.upload("alice").await;
    assert_response(&site.submit("alice", "t", &jar, json!({})).await, 200, "");

    let request = site.request("alice", "GET /jobmanager/logs/endless.log").body(Body::empty()).unwrap();
    let response = site.dispatchers[0].service.clone().oneshot(request).await.unwrap();
    let mut log = response.into_body().into_data_stream();
    assert_eq!(log.next().await.unwrap().unwrap(), "line\n");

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
            site.call("alice", "GET /run-async/t?wait=5m"),
            log.next(),
            site.send(site.request("alice", "POST /run-async"), Body::from_stream(late_body)),
            async {
                has_started.await.unwrap();
                site.revoke("alice").await;
                revoked.send(()).unwrap();
            },
        )
    };
    let (wait, chunk, upload, ()) = timeout(DEADLINE, all).await.expect("the requests end");
    assert_response(&wait, 401, "revoked");
    assert!(chunk.unwrap().is_err());
    assert_response(&upload, 401, "revoked");
    assert_eq!(site.call("admin", "GET /run-async/late").await.status, 404);
    site.stop().await;
}

#[tokio::test]
async fn a_dispatcher_without_the_store_does_not_trust_a_cached_membership() {
    let mut site = Secured::new().await;
    let link = Arc::new(Faulty::new(site.kv.clone(), []));
    site.add(link.clone(), |_| ()).await;
    site.create_team("pay", true, &["carol=viewer"]).await;
    let status = async |name| {
        let peer = site.peer_with(name, Some(tls_kit::Role::Viewer));
        site.send(site.request("", "GET /jobmanager/log").extension(peer), ()).await.status
    };
    assert_eq!(status("carol").await, 200);
    link.set_unreachable(true);
    sleep(REVOCATION_BOUND).await;
    assert_eq!((status("carol").await, status("dave").await), (503, 200));
    link.set_unreachable(false);
    site.stop().await;
}
