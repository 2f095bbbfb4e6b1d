//! Tests that a reconciler that keeps failing is reported in the cluster's health verdict, and in the status of each run,
//! deployment and schedule that waits for it.

use std::sync::Arc;
use std::time::Duration;

use kv_client::testing::faulty::{Fault, Faulty};
use serde_json::json;

use crate::access::secured::{SecuredCluster, assert_ok, assert_response, enable_node};
use crate::support::THIS_CENTURY;

/// Starts a dispatcher whose writes to keys with this prefix are denied.
async fn start_with_denied_writes(prefix: &'static str) -> (SecuredCluster, Arc<Faulty>) {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    let store = cluster.faulty_store();
    store.fail_writes(prefix, Fault::Denied, u32::MAX);
    cluster.add_dispatcher_with(store.clone(), enable_node).await;
    (cluster, store)
}

#[derive(PartialEq)]
enum Failure {
    Reported,
    Cleared,
}

/// Waits until every route reports the reconciler as failing, or until none does.
async fn until_failure(expected: Failure, cluster: &SecuredCluster, reconciler: &str, routes: &[&str]) {
    let text = format!("the reconciler {reconciler} of d1 has been failing since {THIS_CENTURY}");
    for route in routes {
        testkit::eventually_async(Duration::from_secs(60), route, || async {
            let response = cluster.call("viewer", &format!("GET {route}")).await;
            assert_ok(&response);
            assert!(!response.text.contains("permission denied"), "a viewer must not see the error text");
            let found = if response.text.contains(&text) { Failure::Reported } else { Failure::Cleared };
            if found == expected { Ok(()) } else { Err(response.text) }
        })
        .await;
    }
}

#[tokio::test]
async fn a_waiting_run_reports_its_failing_reconciler_until_it_recovers() {
    // The reconciler `applications` writes these keys.
    let (cluster, store) = start_with_denied_writes("/job-application/").await;
    let fields = json!({ "mode": "application", "parallelism": 1, "flinkConfiguration": {} });
    assert_ok(&cluster.submit("alice", "t", &cluster.upload("alice").await, fields).await);
    // The console's start page, `/ui/`, shows the health verdict.
    let routes = ["/run-async/t", "/ui/runs/t", "/ui/"];
    until_failure(Failure::Reported, &cluster, "applications", &routes).await;
    // Unlike a viewer, an admin sees the reconciler's error in the body.
    assert_response(&cluster.call("admin", "GET /reconcilers?local=true").await, 200, "permission denied");
    store.stop_failing_writes();
    until_failure(Failure::Cleared, &cluster, "applications", &routes).await;
    cluster.stop().await;
}

#[tokio::test]
async fn deployments_and_schedules_report_their_failing_reconciler() {
    // Both reconcilers fail when they try to create a run.
    let (cluster, _) = start_with_denied_writes("/run/").await;
    let run =
        json!({ "jarId": cluster.upload("alice").await, "flinkConfiguration": { "engine": "process" } });
    let deployment = json!({ "upgrade-mode": "stateless", "run": run });
    assert_ok(&cluster.send_json("alice", "PUT /deployments/a", &deployment).await);
    let schedule = json!({ "cron": "@yearly", "run": run });
    assert_ok(&cluster.send_json("alice", "PUT /schedules/a", &schedule).await);
    assert!(cluster.call("alice", "POST /schedules/a/trigger").await.status < 300);
    until_failure(Failure::Reported, &cluster, "deployments", &["/deployments/a", "/deployments"]).await;
    until_failure(Failure::Reported, &cluster, "schedules", &["/schedules/a", "/schedules"]).await;
    cluster.stop().await;
}
