//! Tests that one caller's submissions, uploads or lists cannot starve other requests, and that identical concurrent list
//! requests share one read of the store.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use dispatcher::StatusService;
use futures_util::future::join_all;
use futures_util::stream::pending;
use meta_client::testing::faulty::{Fault, Faulty};
use meta_client::{KvError, MemKv};
use meta_types::Op;
use process_kit::Shutdown;
use records::{Failure, View, commit, commit_from_guess, teams};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::access::secured::{Secured, assert_response};
use crate::support::http::send_request;
use crate::support::{TestResponse, WAIT_TIMEOUT};

const SECOND: Duration = Duration::from_secs(1);

/// Starts requests of `alice` whose bodies never arrive.
fn stall(site: &Secured, requests: &mut JoinSet<TestResponse>, line: &str, count: usize) {
    for _ in 0..count {
        let request = site.request("alice", line).header("content-type", "multipart/form-data; boundary=x");
        let body = Body::from_stream(pending::<Result<Bytes, std::io::Error>>());
        let (request, service) = (request.body(body).unwrap(), site.dispatchers[0].service.clone());
        requests.spawn(async move { send_request(&service, request).await });
    }
}

#[tokio::test]
async fn one_users_slow_requests_block_no_other_user_and_are_reported_as_overload() {
    let mut site = Secured::new().await;
    site.add(Arc::new(site.kv.clone()), |options| {
        options.single_enable = false;
        options.run_submit_concurrent = 8;
    })
    .await;
    let mut stalled = JoinSet::new();
    stall(&site, &mut stalled, "POST /jars/upload", 257);
    for _ in 0..3 {
        stall(&site, &mut stalled, "POST /run-async", 9);
        sleep(SECOND).await;
    }
    assert_response(&site.submit("bob", "t", &site.upload("bob").await, json!({})).await, 200, "");
    assert_response(&site.call("bob", "GET /run-async/t").await, 200, "IN_PROGRESS");

    // One upload exceeds the limit of 256, and all but 8 of the 27 submissions exceed theirs.
    let mut texts = String::new();
    for _ in 0..1 + (3 * 9 - 8) {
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
    assert_response(&site.call("viewer", "GET /ui/").await, 200, "dispatcher d1 is overloaded");
    stalled.shutdown().await;
    site.stop().await;
}

#[tokio::test]
async fn identical_lists_share_a_fresh_read_and_still_hide_private_teams() {
    let mut site = Secured::start().await;
    let store = Arc::new(Faulty::new(site.kv.clone(), []));
    site.create_team("pay", true, &["alice=submitter"]).await;
    let (private, public) = (site.upload("alice/pay").await, site.upload("bob").await);
    assert_response(&site.submit("alice/pay", "private", &private, json!({})).await, 200, "");
    site.add(store.clone(), |_| ()).await;
    let list = async |user| {
        let request = site.request(user, "GET /run-async").body(Body::empty()).unwrap();
        send_request(&site.dispatchers[1].service, request).await
    };
    let scans = || {
        let reads = store.take_requests().into_iter().flat_map(|txn| txn.success);
        reads
            .filter(|op| matches!(op, Op::Range(read) if read.range.key == "/run/" && read.limit == 1000))
            .count()
    };
    join_all(["alice", "bob"].map(list)).await;
    store.delay_read_responses(SECOND / 4);
    scans();

    // These lists arrive during a scan, and after a new run. They must share a later scan, which includes that run.
    let late_lists = async {
        while scans() == 0 {
            sleep(SECOND / 200).await;
        }
        assert_response(&site.submit("bob", "late", &public, json!({})).await, 200, "");
        join_all(["alice", "bob"].repeat(50).into_iter().map(list)).await
    };
    let (_, lists) = tokio::join!(list("alice"), late_lists);
    for (number, list) in lists.iter().enumerate() {
        assert_response(list, 200, "\"late\"");
        assert_eq!(list.text.contains("\"private\""), number % 2 == 0, "{}", list.text);
    }
    let scans = scans();
    assert!(scans <= 6, "{scans} scans for 100 lists");
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_status_request_is_served_while_lists_are_rejected() {
    let store = Arc::new(Faulty::new(MemKv::new(), []));
    let shutdown = Shutdown::new();
    let service = StatusService::new(store.clone(), false, &shutdown).unwrap();
    let get = async |path: String| {
        service.respond(http::Request::get(path).body(Body::empty()).unwrap()).await.status().as_u16()
    };
    store.delay_read_responses(9 * SECOND);
    let lists = (1..=17).map(|limit| get(format!("/run-async?limit={limit}")));
    let status = async {
        sleep(SECOND / 2).await;
        get("/run-async/absent".to_owned()).await
    };
    let (lists, status) = tokio::join!(join_all(lists), status);
    assert_eq!((lists, status), ([vec![200; 16], vec![503]].concat(), 404));
}

#[tokio::test]
async fn a_submission_that_an_overloaded_store_rejects_is_not_retried_and_returns_overloaded() {
    let mut site = Secured::new().await;
    let store = Arc::new(Faulty::new(site.kv.clone(), []));
    site.add(store.clone(), |options| options.single_enable = false).await;
    let jar = site.upload("bob").await;
    store.report_overload();
    store.fail_writes("/run/", Fault::NotSent, 1);
    let rejection = site.submit("bob", "t", &jar, json!({})).await;
    assert_response(&rejection, 503, "nothing was applied");
    assert_eq!(rejection.header("x-error-code"), Some("OVERLOADED"));
    assert_response(&site.call("bob", "GET /run-async/t").await, 404, "");
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rejection_after_a_lost_response_and_a_conflict_is_an_unknown_outcome() {
    let (kv, scope) = (MemKv::new(), teams::scope());
    commit(&kv, &scope, |view| teams::put(view, "pay", Some(false))).await.unwrap();
    let store = Faulty::new(kv, [Fault::RequestLost, Fault::None, Fault::NotSent]);
    store.report_overload();
    let wrong_guess = View::guess(&scope, &[]);
    let result =
        commit_from_guess(&store, Some(&wrong_guess), &scope, |view| teams::put(view, "pay", Some(true)))
            .await;
    assert!(matches!(result.map(drop), Err(Failure::Store(KvError::Unknown(_)))));
}
