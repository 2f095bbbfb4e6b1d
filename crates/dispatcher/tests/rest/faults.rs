//! Tests runs under faults: lost responses from the store, lost dispatchers and lost nodes. An accepted run must execute
//! exactly once, and must not wait forever.

use std::sync::Arc;
use std::time::Duration;

use meta_client::testing::faulty::{Fault, Faulty};
use serde_json::json;

use crate::support::Cluster;

/// Starts two dispatchers. Faults can be injected between the first and the store.
async fn faulty_cluster() -> (Cluster, Arc<Faulty>) {
    let mut cluster = Cluster::start(0).await;
    let store = Arc::new(Faulty::new(cluster.kv.clone(), []));
    cluster.add_dispatcher(store.clone()).await;
    let healthy = cluster.kv.clone();
    cluster.add_dispatcher(Arc::new(healthy)).await;
    (cluster, store)
}

#[tokio::test]
async fn a_lost_admission_response_is_resolved_by_reading_the_run_back() {
    let (cluster, store) = faulty_cluster().await;
    let node = cluster.node("n1", 2).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    store.fail_writes("/run/", Fault::AnswerLost, 1);
    let response = cluster.post(0, "/run-async", &body).await;
    assert_eq!((response.status, response.text.as_str()), (200, r#"{"request-id":"T1"}"#));
    cluster.completed(1, "T1").await;
    assert_eq!(node.starts(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_submission_with_an_unknown_outcome_returns_503_and_can_be_retried() {
    let (cluster, store) = faulty_cluster().await;
    let node = cluster.node("n1", 2).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    store.fail_writes("/run/", Fault::AnswerLost, u32::MAX);
    let response = cluster.post(0, "/run-async", &body).await;
    assert_eq!(response.status, 503);
    assert!(
        response.error().contains("may have been accepted; check GET /run-async/T1"),
        "{}",
        response.text
    );
    assert!(response.headers.contains_key("retry-after"));
    store.stop_failing_writes();
    // The run was in fact accepted. A retry on another dispatcher succeeds and creates no second job.
    assert_eq!(cluster.get(0, "/run-async/T1").await.status, 200);
    assert_eq!(cluster.post(1, "/run-async", &body).await.text, r#"{"request-id":"T1"}"#);
    cluster.completed(1, "T1").await;
    assert_eq!(node.starts(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_submission_to_a_leaderless_store_returns_503_and_creates_no_run() {
    let (cluster, store) = faulty_cluster().await;
    cluster.node("n1", 2).await;
    let jar = cluster.upload().await;
    store.fail_writes("/run/", Fault::NotSent, u32::MAX);
    let response =
        cluster.post(0, "/run-async", &json!({ "triggerId": "T1", "jarId": jar }).to_string()).await;
    assert_eq!(response.status, 503);
    assert!(!response.error().contains("may have been"), "{}", response.text);
    assert_eq!(cluster.get(1, "/run-async/T1").await.status, 404);
    cluster.stop().await;
}

/// The dispatcher's session survives a short outage of the store, so readiness cannot rely on the session alone.
#[tokio::test]
async fn a_dispatcher_is_not_ready_while_the_store_is_unreachable() {
    let (cluster, store) = faulty_cluster().await;
    let until_readyz = async |status: u16, message: &str| {
        let matches = || async {
            let response = cluster.get(0, "/readyz").await;
            (response.status == status && response.text.contains(message)).then_some(())
        };
        cluster.until(matches).await;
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
    let cluster = Cluster::start(2).await;
    let node = cluster.node("n1", 0).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    assert_eq!(cluster.post(0, "/run-async", &body).await.status, 200);
    let owner = || async {
        let run = cluster.get(1, "/run-async/T1").await;
        run.json["run"]["owner"].as_str().map(str::to_owned)
    };
    assert_eq!(owner().await.as_deref(), Some("d1"));
    // Revoke the dispatcher's lease, as if it had died. It is still running, so it registers again as a new incarnation.
    let session = cluster.dispatchers[0].session.borrow().clone().unwrap();
    assert!(cluster.kv.revoke(session.lease));
    cluster.until(|| async { owner().await.map(|_| ()) }).await;
    cluster.node("n2", 1).await;
    let done = cluster.completed(1, "T1").await;
    assert!(done.json["operation"]["jobid"].is_string(), "{}", done.text);
    assert_eq!((node.starts(), cluster.count("/run-owner/")), (0, 0));
    cluster.stop().await;
}

#[tokio::test]
async fn the_job_of_a_dead_node_restarts_on_another_node() {
    let cluster = Cluster::start(2).await;
    let first = cluster.node("n1", 1).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": "Forever" }).to_string();
    cluster.post(0, "/run-async", &body).await;
    cluster.completed(0, "T1").await;
    let no_restart = json!({
        "triggerId": "T2", "jarId": jar, "entryClass": "Forever", "flinkConfiguration": { "restart-strategy.type": "none" },
    });
    let second = cluster.node("n2", 2).await;
    first.die();
    cluster.until(|| async { (second.starts() == 1).then_some(()) }).await;
    let run = cluster.get(1, "/run-async/T1").await;
    assert_eq!((&run.json["run"]["attempts"], &run.json["run"]["job-node"]), (&json!(2), &json!("n2")));
    // A job with the restart strategy `none` fails instead of restarting.
    cluster.post(0, "/run-async", &no_restart.to_string()).await;
    let job = cluster.completed(0, "T2").await.json["operation"]["jobid"].as_str().unwrap().to_owned();
    let third = cluster.node("n3", 2).await;
    second.die();
    cluster
        .until(|| async {
            let result = cluster.get(0, &format!("/jobs/{job}/execution-result")).await;
            (result.json["job-execution-result"]["failure-cause"]["class"] == "OWNER_LOST").then_some(())
        })
        .await;
    cluster.until(|| async { (third.starts() == 1).then_some(()) }).await;
    cluster.stop().await;
}

/// After the only node is lost, its job must be reported as RESTARTING, not RUNNING (compare kuberay#2161). It resumes
/// when a new node joins.
#[tokio::test]
async fn a_job_that_loses_the_only_node_reports_why_it_waits_and_resumes_on_a_new_node() {
    let cluster = Cluster::start(2).await;
    let only = cluster.node("n1", 1).await;
    let jar = cluster.upload().await;
    let job = format!("{:032x}", 0xc5);
    let body = |trigger: &str| {
        json!({ "triggerId": trigger, "jarId": jar, "jobId": job, "entryClass": "Forever" }).to_string()
    };
    cluster.post(0, "/run-async", &body("T1")).await;
    cluster.completed(0, "T1").await;
    // Rejected duplicates remove nothing that the run needs to start again.
    for dispatcher in [0, 1] {
        assert_eq!(cluster.post(dispatcher, "/run-async", &body("T2")).await.status, 409);
        assert_eq!(cluster.post(dispatcher, &format!("/jars/{jar}/run"), &body("T1")).await.status, 400);
    }
    assert_eq!(cluster.delete(1, &format!("/jars/{jar}")).await.status, 200);
    only.die();
    let wait_reason = || async {
        let record: serde_json::Value =
            serde_json::from_str(&cluster.record(&format!("/job/{job}"))).unwrap();
        Some(record["waiting"].as_str()?.to_owned())
    };
    let reason = cluster.until(wait_reason).await;
    assert!(reason.contains("no server node"), "{reason}");
    for dispatcher in [0, 1] {
        let status = cluster.get(dispatcher, &format!("/jobs/{job}/status")).await;
        assert_eq!(status.json["status"], "RESTARTING");
        let run = cluster.get(dispatcher, "/run-async/T1").await;
        assert_eq!(
            (&run.json["run"]["job-state"], &run.json["run"]["job-node"]),
            (&json!("RESTARTING"), &json!(null))
        );
    }
    let next = cluster.node("n2", 1).await;
    cluster.until(|| async { (next.starts() == 1).then_some(()) }).await;
    let is_running = || async {
        let status = cluster.get(1, &format!("/jobs/{job}/status")).await;
        (status.json["status"] == "RUNNING").then_some(())
    };
    cluster.until(is_running).await;
    cluster.stop().await;
}

/// The job has `on-lost-store: keep`, and the forced cancel arrives before the loss of its node is detected.
#[tokio::test]
async fn a_forced_cancel_completes_if_the_node_is_lost_afterwards() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node("n1", 1).await;
    let jar = cluster.upload().await;
    let keep = json!({ "on-lost-store": "keep" });
    let run = json!({ "triggerId": "T1", "jarId": jar, "entryClass": "Stuck", "flinkConfiguration": keep });
    assert_eq!(cluster.post(0, "/run-async", &run.to_string()).await.status, 200);
    cluster.until(|| async { (node.starts() == 1).then_some(()) }).await;
    let jobs = cluster.get(0, "/jobs").await;
    let job = jobs.json["jobs"][0]["id"].as_str().unwrap().to_owned();
    let cancel = format!("/jobs/{job}?mode=cancel&force=true");
    assert_eq!(cluster.send(0, "PATCH", &cancel, &[], Vec::new()).await.status, 202);
    let status = async || cluster.get(0, &format!("/jobs/{job}/status")).await.json["status"].clone();
    assert_eq!(status().await, "CANCELLING");
    node.die();
    cluster.until(|| async { (status().await == "CANCELED").then_some(()) }).await;
    cluster.stop().await;
}

#[tokio::test]
async fn an_unclaimed_job_is_placed_on_another_node() {
    let cluster = Cluster::start(1).await;
    let unresponsive = cluster.non_claiming_node("deaf", 8).await;
    let jar = cluster.upload().await;
    cluster.post(0, "/run-async", &json!({ "triggerId": "T1", "jarId": jar }).to_string()).await;
    cluster
        .until(|| async {
            let run = cluster.get(0, "/run-async/T1").await;
            (run.json["run"]["phase"] == "STAGING").then_some(())
        })
        .await;
    let node = cluster.node("n1", 1).await;
    cluster.completed(0, "T1").await;
    assert_eq!((unresponsive.starts(), node.starts()), (0, 1));
    cluster.stop().await;
}

#[tokio::test]
async fn a_client_disconnect_does_not_cancel_its_job() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node("n1", 1).await;
    let jar = cluster.upload().await;
    let path = format!("/jars/{jar}/run");
    let request = cluster.post(0, &path, r#"{"entryClass":"Block"}"#);
    assert!(tokio::time::timeout(Duration::from_millis(200), request).await.is_err());
    cluster.until(|| async { (node.starts() == 1).then_some(()) }).await;
    assert_eq!(cluster.count("/job/"), 1);
    cluster.stop().await;
}

/// Read-your-writes across dispatchers: every dispatcher returns a run as soon as its POST has succeeded.
#[tokio::test]
async fn a_new_run_is_immediately_visible_on_another_dispatcher() {
    let cluster = Cluster::start(2).await;
    cluster.node("n1", 0).await;
    let jar = cluster.upload().await;
    for i in 0..200 {
        let trigger = format!("T{i}");
        let body = json!({ "triggerId": trigger, "jarId": jar }).to_string();
        assert_eq!(cluster.post(i % 2, "/run-async", &body).await.status, 200);
        assert_eq!(cluster.get((i + 1) % 2, &format!("/run-async/{trigger}")).await.status, 200);
    }
    cluster.stop().await;
}
