//! Tests that one caller's submissions, uploads or lists cannot starve other requests, and that identical concurrent list
//! requests share one read of the store. Also tests what a client is told when the store is overloaded.
//!
//! A caller such as `"alice/pay"` is the user alice, acting on behalf of the team `pay`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use dispatcher::StatusService;
use futures_util::future::join_all;
use futures_util::stream::pending;
use kv_client::testing::faulty::{Fault, Faulty};
use kv_client::{KvError, MemKv};
use kv_types::Op;
use records::{Failure, View, commit, commit_from_guess, teams};
use serde_json::json;
use server_runtime::Shutdown;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::access::secured::{SecuredCluster, assert_ok, assert_response, assert_status, enable_node};
use crate::support::http::send_request;
use crate::support::{TestResponse, WAIT_TIMEOUT};

const SECOND: Duration = Duration::from_secs(1);

/// Starts requests of `alice` whose bodies never arrive.
fn start_stalled_requests(
    cluster: &SecuredCluster,
    requests: &mut JoinSet<TestResponse>,
    line: &str,
    count: usize,
) {
    for _ in 0..count {
        let request =
            cluster.request("alice", line).header("content-type", "multipart/form-data; boundary=x");
        let body = Body::from_stream(pending::<Result<Bytes, std::io::Error>>());
        let (request, service) = (request.body(body).unwrap(), cluster.dispatchers[0].service.clone());
        requests.spawn(async move { send_request(&service, request).await });
    }
}

#[tokio::test]
async fn one_users_slow_requests_block_no_other_user_and_are_reported_as_overload() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    cluster
        .add_dispatcher_with(Arc::new(cluster.kv.clone()), |options| {
            enable_node(options);
            options.run_submit_concurrent = 8;
        })
        .await;
    let mut stalled = JoinSet::new();
    // alice exceeds the limits of 256 uploads and 8 submissions. The submissions come in three rounds, because a
    // dispatcher reports overload only after it has rejected requests in three different seconds.
    start_stalled_requests(&cluster, &mut stalled, "POST /jars/upload", 257);
    for _ in 0..3 {
        start_stalled_requests(&cluster, &mut stalled, "POST /run-async", 9);
        sleep(SECOND).await;
    }
    assert_ok(&cluster.submit("bob", "t", &cluster.upload("bob").await, json!({})).await);
    assert_response(&cluster.call("bob", "GET /run-async/t").await, 200, "IN_PROGRESS");

    // One upload exceeds the limit of 256, and all but 8 of the 27 submissions exceed theirs.
    let mut texts = String::new();
    let (rejected_uploads, rejected_submissions) = (1, 27 - 8);
    for _ in 0..rejected_uploads + rejected_submissions {
        let rejection =
            tokio::time::timeout(WAIT_TIMEOUT, stalled.join_next()).await.unwrap().unwrap().unwrap();
        assert_response(&rejection, 503, "nothing was applied");
        assert_eq!(rejection.header("retry-after"), Some("1"));
        assert_eq!(rejection.header("x-error-code"), Some("OVERLOADED"));
        texts += &rejection.text;
    }
    assert!(
        texts.contains("256 uploads") && texts.contains("8 submissions (run.submit.concurrent)"),
        "{texts}"
    );
    assert_response(&cluster.call("viewer", "GET /ui/").await, 200, "dispatcher d1 is overloaded");
    stalled.shutdown().await;
    cluster.stop().await;
}

#[tokio::test]
async fn identical_lists_share_a_fresh_read_and_still_hide_private_teams() {
    let mut cluster = SecuredCluster::start().await;
    let store = cluster.faulty_store();
    cluster.create_private_team("pay", &["alice=submitter"]).await;
    let (private, public) = (cluster.upload("alice/pay").await, cluster.upload("bob").await);
    assert_ok(&cluster.submit("alice/pay", "private", &private, json!({})).await);
    cluster.add_dispatcher(store.clone()).await;
    let list = async |user| {
        let request = cluster.request(user, "GET /run-async").body(Body::empty()).unwrap();
        send_request(&cluster.dispatchers[1].service, request).await
    };
    // Counts the scans of `/run/` since the previous call. A list reads 1000 records at a time.
    let take_scans = || {
        let reads = store.take_requests().into_iter().flat_map(|txn| txn.success);
        reads
            .filter(|op| matches!(op, Op::Range(read) if read.range.key == "/run/" && read.limit == 1000))
            .count()
    };
    // Warm up the new dispatcher with one list for each user. These scans are not counted.
    join_all(["alice", "bob"].map(list)).await;
    store.delay_read_responses(SECOND / 4);
    take_scans();

    // These lists arrive during a scan, and after a new run. They must share a later scan, which includes that run.
    let late_lists = async {
        while take_scans() == 0 {
            sleep(SECOND / 200).await;
        }
        assert_ok(&cluster.submit("bob", "late", &public, json!({})).await);
        join_all(["alice", "bob"].repeat(50).into_iter().map(list)).await
    };
    let (_, lists) = tokio::join!(list("alice"), late_lists);
    for (number, list) in lists.iter().enumerate() {
        assert_response(list, 200, "\"late\"");
        let is_for_alice = number % 2 == 0;
        assert_eq!(list.text.contains("\"private\""), is_for_alice, "{}", list.text);
    }
    let scans = take_scans();
    assert!(scans <= 6, "{scans} scans for 100 lists");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_status_request_is_served_while_lists_are_rejected() {
    let store = Arc::new(Faulty::new(MemKv::new(), []));
    let shutdown = Shutdown::new();
    let is_secured = false;
    let overload = server_runtime::Metrics::new("replica").overload().clone();
    let service = StatusService::new(overload, store.clone(), is_secured, &shutdown).unwrap();
    let get = async |path: String| {
        service.respond(http::Request::get(path).body(Body::empty()).unwrap()).await.status().as_u16()
    };
    // A list waits at most 8 s for one of the 16 permits, so no permit becomes free in time.
    store.delay_read_responses(9 * SECOND);
    // Each list has a different `limit`, so that they cannot share a read.
    let lists = (1..=17).map(|limit| get(format!("/run-async?limit={limit}")));
    let status = async {
        sleep(SECOND / 2).await;
        get("/run-async/absent".to_owned()).await
    };
    let (lists, status) = tokio::join!(join_all(lists), status);
    // 16 lists are admitted, and the 17th is rejected. The status request is served, and finds no such run.
    assert_eq!(lists, [vec![200; 16], vec![503]].concat());
    assert_eq!(status, 404);
}

/// Unlike a dispatcher, a replica's status service does not probe the store in the background.
#[tokio::test(start_paused = true)]
async fn a_replica_with_a_quorum_reports_a_full_pool_as_overload_after_being_idle() {
    let store = Arc::new(Faulty::new(MemKv::new(), []));
    let shutdown = Shutdown::new();
    let is_secured = false;
    let overload = server_runtime::Metrics::new("replica").overload().clone();
    let service = StatusService::new(overload, store.clone(), is_secured, &shutdown).unwrap();
    sleep(60 * SECOND).await;
    // The service admits 32 requests at a time, and 1,024 more wait for at most 5 s. It rejects the rest at once, before
    // any read has returned.
    store.delay_read_responses(SECOND * 9 / 10);
    let get = async |_| {
        let response =
            service.respond(http::Request::get("/run-async/absent").body(Body::empty()).unwrap()).await;
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    };
    let mut rejected = join_all((0..1400).map(get)).await;
    rejected.retain(|(status, _)| *status == 503);
    assert!(!rejected.is_empty());
    for (_, body) in rejected {
        assert!(body.contains("already serving 32 status requests"), "{body}");
    }
}

#[tokio::test]
async fn a_submission_that_an_overloaded_store_rejects_is_not_retried_and_returns_overloaded() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher_with(store.clone(), enable_node).await;
    let jar = cluster.upload("bob").await;
    // The store rejects only the first write of a run for overload, so a retry would succeed.
    store.report_overload();
    store.fail_writes("/run/", Fault::NotSent, 1);
    let rejection = cluster.submit("bob", "t", &jar, json!({})).await;
    assert_response(&rejection, 503, "nothing was applied");
    assert_eq!(rejection.header("x-error-code"), Some("OVERLOADED"));
    assert_status(&cluster.call("bob", "GET /run-async/t").await, 404);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rejection_after_a_lost_response_and_a_conflict_is_an_unknown_outcome() {
    let (kv, scope) = (MemKv::new(), teams::scope());
    let (public, private) = (Some(false), Some(true));
    commit(&kv, &scope, |view| teams::put(view, "pay", public)).await.unwrap();
    // The first attempt gets no response, the second conflicts because its guess is wrong, and the third is rejected for
    // overload. The client cannot know whether the first was applied.
    let store = Faulty::new(kv, [Fault::RequestLost, Fault::None, Fault::NotSent]);
    store.report_overload();
    // A guess replaces the initial read. This one assumes that no team exists.
    let wrong_guess = View::guess(&scope, &[]);
    let result =
        commit_from_guess(&store, Some(&wrong_guess), &scope, |view| teams::put(view, "pay", private)).await;
    assert!(matches!(result.map(drop), Err(Failure::Store(KvError::Unknown(_)))));
}
