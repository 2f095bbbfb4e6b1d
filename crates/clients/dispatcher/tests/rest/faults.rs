//! Tests runs under faults: lost responses from the store, lost dispatchers and lost nodes. An accepted run must execute
//! exactly once, and must not wait forever.

use std::sync::Arc;
use std::time::Duration;

use kv_client::testing::faulty::{Fault, Faulty};
use serde_json::json;

use crate::support::fake_node::{BLOCKS_IN_MAIN, IGNORES_CANCEL, RUNS_FOREVER, run_body};
use crate::support::{Cluster, D1, D2, Slots};

/// Starts two dispatchers. Faults can be injected between the first and the store.
async fn faulty_cluster() -> (Cluster, Arc<Faulty>) {
    let mut cluster = Cluster::without_dispatchers();
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    let healthy = cluster.kv.clone();
    cluster.add_dispatcher(Arc::new(healthy)).await;
    (cluster, store)
}

#[tokio::test]
async fn a_lost_admission_response_is_resolved_by_reading_the_run_back() {
    let (cluster, store) = faulty_cluster().await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    // The store applies the next transaction that writes a run, but its response is lost.
    store.fail_writes("/run/", Fault::AnswerLost, 1);
    let response = cluster.post(D1, "/run-async", &body).await;
    assert_eq!((response.status, response.text.as_str()), (200, r#"{"request-id":"T1"}"#));
    cluster.until_completed(D2, "T1").await;
    assert_eq!(node.starts(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_submission_with_an_unknown_outcome_returns_503_and_can_be_retried() {
    let (cluster, store) = faulty_cluster().await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    store.fail_writes("/run/", Fault::AnswerLost, u32::MAX);
    let response = cluster.post(D1, "/run-async", &body).await;
    assert_eq!(response.status, 503);
    assert!(
        response.error().contains("may have been accepted; check GET /run-async/T1"),
        "{}",
        response.text
    );
    assert!(response.headers.contains_key("retry-after"));
    store.stop_failing_writes();
    // The run was in fact accepted. A retry on another dispatcher succeeds and creates no second job.
    assert_eq!(cluster.get(D1, "/run-async/T1").await.status, 200);
    assert_eq!(cluster.post(D2, "/run-async", &body).await.text, r#"{"request-id":"T1"}"#);
    cluster.until_completed(D2, "T1").await;
    assert_eq!(node.starts(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_submission_to_a_leaderless_store_returns_503_and_creates_no_run() {
    let (cluster, store) = faulty_cluster().await;
    cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    // As without a leader, no write of a run is sent, so the dispatcher knows that the run was not accepted.
    store.fail_writes("/run/", Fault::NotSent, u32::MAX);
    let response =
        cluster.post(D1, "/run-async", &json!({ "triggerId": "T1", "jarId": jar }).to_string()).await;
    assert_eq!(response.status, 503);
    assert!(!response.error().contains("may have been"), "{}", response.text);
    assert_eq!(cluster.get(D2, "/run-async/T1").await.status, 404);
    cluster.stop().await;
}

/// The dispatcher's session survives a short outage of the store, so readiness cannot rely on the session alone.
#[tokio::test]
async fn a_dispatcher_is_not_ready_while_the_store_is_unreachable() {
    let (cluster, store) = faulty_cluster().await;
    let until_readyz = async |status: u16, message: &str| {
        let matches = || async {
            let response = cluster.get(D1, "/readyz").await;
            response.status == status && response.text.contains(message)
        };
        cluster.until_true(matches).await;
    };
    until_readyz(200, "ok").await;
    store.set_unreachable(true);
    until_readyz(503, "not ready: store: ").await;
    assert!(cluster.dispatchers[0].session.borrow().is_some(), "the dispatcher must stay registered");
    store.set_unreachable(false);
    until_readyz(200, "ok").await;
    cluster.stop().await;
}

#[tokio::test]
async fn the_run_of_a_dead_dispatcher_is_adopted_and_completed() {
    let cluster = Cluster::with_dispatchers(2).await;
    // This node has no slot, so the run is still waiting when its dispatcher dies.
    let node = cluster.add_fake_node("n1", Slots(0)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    let owner = || async {
        let run = cluster.get(D2, "/run-async/T1").await;
        run.json["run"]["owner"].as_str().map(str::to_owned)
    };
    assert_eq!(owner().await.as_deref(), Some("d1"));
    // Revoke the dispatcher's lease, as if it had died. It is still running, so it registers again as a new incarnation.
    let session = cluster.dispatchers[0].session.borrow().clone().unwrap();
    assert!(cluster.kv.revoke(session.lease));
    // The revocation has deleted the owner key. Either dispatcher may adopt the run.
    cluster.until_true(|| async { owner().await.is_some() }).await;
    cluster.add_fake_node("n2", Slots(1)).await;
    let done = cluster.until_completed(D2, "T1").await;
    assert!(done.json["operation"]["jobid"].is_string(), "{}", done.text);
    assert_eq!(node.starts(), 0);
    // A run has an owner key only until it completes.
    assert_eq!(cluster.count("/run-owner/"), 0);
    cluster.stop().await;
}

#[tokio::test]
async fn the_job_of_a_dead_node_restarts_on_another_node() {
    let cluster = Cluster::with_dispatchers(2).await;
    let first = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": RUNS_FOREVER }).to_string();
    cluster.post(D1, "/run-async", &body).await;
    cluster.until_completed(D1, "T1").await;
    let no_restart = json!({
        "triggerId": "T2", "jarId": jar, "entryClass": RUNS_FOREVER,
        "flinkConfiguration": { "restart-strategy.type": "none" },
    });
    let second = cluster.add_fake_node("n2", Slots(2)).await;
    first.die();
    cluster.until_true(|| async { second.starts() == 1 }).await;
    let run = cluster.get(D2, "/run-async/T1").await;
    assert_eq!(run.json["run"]["attempts"], 2);
    assert_eq!(run.json["run"]["job-node"], "n2");
    // A job with the restart strategy `none` fails instead of restarting.
    cluster.post(D1, "/run-async", &no_restart.to_string()).await;
    let job = cluster.until_completed(D1, "T2").await.json["operation"]["jobid"].as_str().unwrap().to_owned();
    let third = cluster.add_fake_node("n3", Slots(2)).await;
    second.die();
    cluster
        .until_true(|| async {
            let result = cluster.get(D1, &format!("/jobs/{job}/execution-result")).await;
            result.json["job-execution-result"]["failure-cause"]["class"] == "OWNER_LOST"
        })
        .await;
    // Only T1's job restarts on n3.
    cluster.until_true(|| async { third.starts() == 1 }).await;
    cluster.stop().await;
}

/// After the only node is lost, its job must be reported as RESTARTING, not RUNNING. It resumes when
/// a new node joins.
#[tokio::test]
async fn a_job_that_loses_the_only_node_reports_why_it_waits_and_resumes_on_a_new_node() {
    let cluster = Cluster::with_dispatchers(2).await;
    let only = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    // Every submission below uses this job id, so all but the first are duplicates.
    let job = format!("{:032x}", 0xc5);
    let body = |trigger: &str| {
        json!({ "triggerId": trigger, "jarId": jar, "jobId": job, "entryClass": RUNS_FOREVER }).to_string()
    };
    cluster.post(D1, "/run-async", &body("T1")).await;
    cluster.until_completed(D1, "T1").await;
    // Rejected duplicates remove nothing that the run needs to start again.
    for dispatcher in [D1, D2] {
        assert_eq!(cluster.post(dispatcher, "/run-async", &body("T2")).await.status, 409);
        assert_eq!(cluster.post(dispatcher, &format!("/jars/{jar}/run"), &body("T1")).await.status, 400);
    }
    // The job must be able to restart even after its JAR was deleted.
    assert_eq!(cluster.delete(D2, &format!("/jars/{jar}")).await.status, 200);
    only.die();
    let wait_reason = || async {
        let record: serde_json::Value =
            serde_json::from_str(&cluster.record(&format!("/job/{job}"))).unwrap();
        Some(record["waiting"].as_str()?.to_owned())
    };
    let reason = cluster.until(wait_reason).await;
    assert!(reason.contains("no server node"), "{reason}");
    for dispatcher in [D1, D2] {
        let status = cluster.get(dispatcher, &format!("/jobs/{job}/status")).await;
        assert_eq!(status.json["status"], "RESTARTING");
        let run = cluster.get(dispatcher, "/run-async/T1").await;
        assert_eq!(run.json["run"]["job-state"], "RESTARTING");
        assert_eq!(run.json["run"]["job-node"], json!(null));
    }
    let next = cluster.add_fake_node("n2", Slots(1)).await;
    cluster.until_true(|| async { next.starts() == 1 }).await;
    let is_running = || async {
        let status = cluster.get(D2, &format!("/jobs/{job}/status")).await;
        status.json["status"] == "RUNNING"
    };
    cluster.until_true(is_running).await;
    cluster.stop().await;
}

/// A job with `on-lost-store: keep` may outlive its node's lease, so an ordinary cancel would wait for the node to return.
/// A forced cancel must not wait, even if it arrived before the loss of the node was detected.
#[tokio::test]
async fn a_forced_cancel_completes_if_the_node_is_lost_afterwards() {
    let cluster = Cluster::with_dispatchers(1).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let keep = json!({ "on-lost-store": "keep" });
    let run =
        json!({ "triggerId": "T1", "jarId": jar, "entryClass": IGNORES_CANCEL, "flinkConfiguration": keep });
    assert_eq!(cluster.post(D1, "/run-async", &run.to_string()).await.status, 200);
    cluster.until_true(|| async { node.starts() == 1 }).await;
    let jobs = cluster.get(D1, "/jobs").await;
    let job = jobs.json["jobs"][0]["id"].as_str().unwrap().to_owned();
    let cancel = format!("/jobs/{job}?mode=cancel&force=true");
    assert_eq!(cluster.send(D1, "PATCH", &cancel, &[], Vec::new()).await.status, 202);
    let status = async || cluster.get(D1, &format!("/jobs/{job}/status")).await.json["status"].clone();
    assert_eq!(status().await, "CANCELLING");
    node.die();
    cluster.until_true(|| async { status().await == "CANCELED" }).await;
    cluster.stop().await;
}

#[tokio::test]
async fn an_unclaimed_job_is_placed_on_another_node() {
    let cluster = Cluster::with_dispatchers(1).await;
    // The job is first placed on this node, the only one so far.
    let unresponsive = cluster.add_non_claiming_node("deaf", Slots(8)).await;
    let jar = cluster.upload().await;
    cluster.post(D1, "/run-async", &json!({ "triggerId": "T1", "jarId": jar }).to_string()).await;
    cluster
        .until_true(|| async {
            let run = cluster.get(D1, "/run-async/T1").await;
            run.json["run"]["phase"] == "STAGING"
        })
        .await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    cluster.until_completed(D1, "T1").await;
    assert_eq!(unresponsive.starts(), 0);
    assert_eq!(node.starts(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_client_disconnect_does_not_cancel_its_job() {
    let cluster = Cluster::with_dispatchers(1).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let path = format!("/jars/{jar}/run");
    let blocking = run_body(BLOCKS_IN_MAIN);
    // The response waits for main(), which blocks. The timeout drops the request, as a client's disconnect does.
    let request = cluster.post(D1, &path, &blocking);
    assert!(tokio::time::timeout(Duration::from_millis(200), request).await.is_err());
    cluster.until_true(|| async { node.starts() == 1 }).await;
    assert_eq!(cluster.count("/job/"), 1);
    assert_eq!(cluster.count("/job-cancel/"), 0);
    assert_eq!(cluster.count("/job-owner/"), 1, "the job must still have an owner");
    cluster.stop().await;
}

/// Read-your-writes across dispatchers: every dispatcher returns a run as soon as its POST has succeeded.
#[tokio::test]
async fn a_new_run_is_immediately_visible_on_another_dispatcher() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(0)).await;
    let jar = cluster.upload().await;
    for i in 0..200 {
        let trigger = format!("T{i}");
        let body = json!({ "triggerId": trigger, "jarId": jar }).to_string();
        // Submit to the two dispatchers in turn, and read from the other one.
        assert_eq!(cluster.post(i % 2, "/run-async", &body).await.status, 200);
        assert_eq!(cluster.get((i + 1) % 2, &format!("/run-async/{trigger}")).await.status, 200);
    }
    cluster.stop().await;
}
