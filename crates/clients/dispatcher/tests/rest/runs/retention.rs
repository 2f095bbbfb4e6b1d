//! Tests retention. A run's details expire first. Its token, which holds the trigger id and the outcome, is kept longer.

use std::sync::Arc;
use std::time::Duration;

use dispatcher::DispatcherOptions;
use futures_util::future::join_all;
use kv_client::Kv as _;
use kv_types::{Op, Txn};
use serde_json::json;

use crate::support::fake_node::{FINISHES, RUNS_FOREVER};
use crate::support::{Cluster, D1, D2, Slots, THIS_CENTURY};

const HOUR: Duration = Duration::from_secs(3600);

/// Starts two dispatchers that keep details for 2 s and tokens for 4 s. Records share leases, so a record can live up to
/// twice as long. The tests advance the store's clock by less than 15 s in total, so that the processes' own leases do
/// not expire.
async fn start_with_short_retention() -> Cluster {
    let mut cluster = Cluster::without_dispatchers();
    for _ in 0..2 {
        let kv = Arc::new(cluster.kv.clone());
        let change = |options: &mut DispatcherOptions| {
            options.run_retention = Duration::from_secs(2);
            options.token_retention = Duration::from_secs(4);
        };
        cluster.add_dispatcher_with(kv, change).await;
    }
    cluster
}

/// Waits until exactly `records` runs and tokens are *held*: they have no lease, so their retention has not started.
async fn until_held_count(cluster: &Cluster, records: usize) {
    let is_held = |kv: &kv_types::KeyValue| {
        kv.lease == 0 && (kv.key.starts_with(b"/run/") || kv.key.starts_with(b"/run-token/"))
    };
    let held = || cluster.kv.snapshot().iter().filter(|kv| is_held(kv)).count();
    cluster.until_true(|| async { held() == records }).await;
}

/// Submits a job that runs until it is cancelled. Returns the request and the job's id.
async fn live_run(cluster: &Cluster) -> (String, String) {
    cluster.add_fake_node("n1", Slots(2)).await;
    let body =
        json!({ "triggerId": "t", "jarId": cluster.upload().await, "entryClass": RUNS_FOREVER }).to_string();
    cluster.post(D1, "/run-async", &body).await;
    (body, cluster.until_completed(D1, "t").await.json["operation"]["jobid"].as_str().unwrap().to_owned())
}

async fn assert_replayed(cluster: &Cluster, body: &str) {
    let again = cluster.post(D2, "/run-async", body).await;
    assert_eq!(again.header("idempotency-replayed"), Some("true"), "{}", again.text);
}

#[tokio::test]
async fn the_retention_starts_when_the_job_ends() {
    let cluster = start_with_short_retention().await;
    let (body, job) = live_run(&cluster).await;
    // Without the running job, the details would be gone after at most 4 s, and the token after at most 8 s.
    cluster.kv.advance(Duration::from_secs(9));
    assert_eq!(cluster.get(D2, "/run-async/t").await.status, 200);
    assert_replayed(&cluster, &body).await;

    // Deleting the run leaves its token held, until the job ends.
    assert_eq!(cluster.delete(D1, "/run-async/t").await.status, 200);
    until_held_count(&cluster, 1).await;
    assert_eq!(cluster.get(D1, &format!("/jobs/{job}/yarn-cancel")).await.status, 202);
    until_held_count(&cluster, 0).await;
    assert_eq!(cluster.count("/run-token/"), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_run_completed_by_an_earlier_release_is_kept_while_its_job_runs() {
    let cluster = start_with_short_retention().await;
    let (body, _) = live_run(&cluster).await;
    // An earlier release attached the lease when the run completed. The dispatcher must detach it again.
    let lease = cluster.kv.grant(HOUR).id;
    let as_earlier_release =
        |key: &'static str| Op::put_leased(key, cluster.record(key).replace(r#","held":true"#, ""), lease);
    let success = vec![as_earlier_release("/run/t"), as_earlier_release("/run-token/t")];
    cluster.kv.txn(Txn { success, ..Txn::default() }).await.unwrap();
    until_held_count(&cluster, 2).await;
    // Revoking the lease simulates its expiry, which must not delete the run.
    cluster.kv.revoke(lease);
    assert_eq!(cluster.get(D2, "/run-async/t").await.status, 200);
    assert_replayed(&cluster, &body).await;
    cluster.stop().await;
}

#[test]
fn runs_are_kept_as_long_as_their_jobs_by_default_and_tokens_never_expire_first() {
    let options = DispatcherOptions::default();
    assert_eq!(options.run_retention, options.job_retention);
    assert_eq!(options.token_retention, 7 * 24 * HOUR);
    assert_eq!(options.check(), Ok(()));
    // The retentions are in hours, and 0 means forever.
    for (run, token, is_valid) in [(2, 1, false), (0, 1, false), (1, 1, true), (2, 0, true), (0, 0, true)] {
        let retention = |hours| HOUR * hours;
        let (run_retention, token_retention) = (retention(run), retention(token));
        let options = DispatcherOptions { run_retention, token_retention, ..DispatcherOptions::default() };
        assert_eq!(options.check().is_ok(), is_valid, "{run} {token}");
    }
}

/// Follows a trigger id through its life cycle: 200 with details, then 410 with the outcome, then 404. Retries are
/// replayed for as long as the token exists.
#[tokio::test]
async fn after_the_details_expire_the_outcome_and_its_time_are_still_returned() {
    let cluster = start_with_short_retention().await;
    cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    // Each trigger id is also the entry class. On the fake node, `Finish` creates a job, and `Throw` fails in main().
    let body = |class: &str| json!({ "triggerId": class, "jarId": jar, "entryClass": class }).to_string();
    for class in ["Finish", "Throw"] {
        cluster.post(D1, "/run-async", &body(class)).await;
    }
    let (finished, thrown) =
        (cluster.until_completed(D1, "Finish").await, cluster.until_completed(D2, "Throw").await);
    until_held_count(&cluster, 0).await;
    // The details live for at most 4 s.
    cluster.kv.advance(Duration::from_secs(5));
    assert_eq!(cluster.count("/run/"), 0, "the details are gone");

    let job = finished.json["operation"]["jobid"].as_str().unwrap();
    let at = records::time::rfc3339(finished.json["run"]["completed-at"].as_u64().unwrap());
    let gone = cluster.get(D2, "/run-async/Finish").await;
    assert_eq!(gone.status, 410, "{}", gone.text);
    let message = format!("run \"Finish\" completed at {at}: job {job} was created");
    assert!(gone.error().starts_with(&message), "{}", gone.text);
    assert_eq!(gone.json["operation"], finished.json["operation"]);
    assert_eq!(gone.json["run"]["completed-at"], finished.json["run"]["completed-at"]);
    let gone = cluster.get(D1, "/run-async/Throw?wait=60s").await;
    assert_eq!((gone.status, &gone.json["operation"]), (410, &thrown.json["operation"]), "{}", gone.text);
    assert!(gone.error().contains("no job was created: MAIN_FAILED: exit code 1"), "{}", gone.text);
    assert_eq!(cluster.get(D1, "/run-async").await.json, json!([]));

    // A retry gets the original response. A different request is rejected, and the error describes the original one.
    let again = cluster.post(D2, "/run-async", &body("Finish")).await;
    assert_eq!((again.status, again.text.as_str()), (200, r#"{"request-id":"Finish"}"#));
    assert_eq!(again.headers["idempotency-replayed"], "true");
    let other = json!({ "triggerId": "Finish", "jarId": jar, "entryClass": "Other" }).to_string();
    let rejected = cluster.post(D2, "/run-async", &other).await;
    assert_eq!(rejected.status, 409);
    assert!(rejected.error().contains(&format!("that d1 admitted at {THIS_CENTURY}")), "{}", rejected.text);
    assert!(rejected.error().ends_with("these fields differ: entryClass"), "{}", rejected.text);

    // After a DELETE, even an identical retry is rejected.
    assert_eq!(cluster.delete(D2, "/run-async/Throw").await.status, 200);
    let deleted = cluster.get(D1, "/run-async/Throw").await;
    assert_eq!(deleted.status, 404, "{}", deleted.text);
    assert!(deleted.error().contains(&format!("it was deleted at {THIS_CENTURY}")), "{}", deleted.text);
    let rejected = cluster.post(D1, "/run-async", &body("Throw")).await;
    assert_eq!(rejected.status, 409, "{}", rejected.text);
    assert!(rejected.error().contains(&format!("was deleted at {THIS_CENTURY}")), "{}", rejected.text);

    // After the token has expired, the trigger id can be used for a new run.
    cluster.kv.advance(Duration::from_secs(8));
    assert_eq!(cluster.count("/run-token/"), 0);
    assert_eq!(cluster.get(D1, "/run-async/Finish").await.status, 404);
    let resubmitted = cluster.post(D1, "/run-async", &body("Finish")).await;
    assert_eq!(resubmitted.status, 200, "{}", resubmitted.text);
    assert!(!resubmitted.headers.contains_key("idempotency-replayed"), "{}", resubmitted.text);
    let second = cluster.get(D1, "/run-async/Finish").await;
    assert_ne!(second.json["run"]["jobid"], json!(job));
    cluster.stop().await;
}

/// Polls continuously while the details expire. The status must change from 200 directly to 410.
#[tokio::test]
async fn polling_a_run_while_its_details_expire_never_returns_404() {
    let cluster = start_with_short_retention().await;
    cluster.add_fake_node("n1", Slots(4)).await;
    let jar = cluster.upload().await;
    let triggers: Vec<String> = (0..20).map(|n| format!("T{n}")).collect();
    for trigger in &triggers {
        let body = json!({ "triggerId": trigger, "jarId": jar, "entryClass": FINISHES }).to_string();
        cluster.post(D1, "/run-async", &body).await;
    }
    for trigger in &triggers {
        cluster.until_completed(D1, trigger).await;
    }
    until_held_count(&cluster, 0).await;
    let poll = |trigger: String| {
        let cluster = &cluster;
        async move {
            let mut statuses = Vec::new();
            while statuses.last() != Some(&410) {
                let response = cluster.get(statuses.len() % 2, &format!("/run-async/{trigger}")).await;
                statuses.push(response.status);
                assert!([200, 410].contains(&response.status), "{}", response.text);
                if statuses.len() == 5 {
                    // Each of the 20 pollers advances the clock once, by 5 s in total. So the details expire while the
                    // others are polling.
                    cluster.kv.advance(Duration::from_millis(250));
                }
                tokio::task::yield_now().await;
            }
            statuses.len()
        }
    };
    let poll_counts =
        tokio::time::timeout(crate::support::WAIT_TIMEOUT, join_all(triggers.into_iter().map(poll)));
    let poll_counts = poll_counts.await.expect("the details of every run expire");
    assert!(
        poll_counts.iter().all(|count| *count > 1),
        "each run must return its details first: {poll_counts:?}"
    );
    cluster.stop().await;
}
