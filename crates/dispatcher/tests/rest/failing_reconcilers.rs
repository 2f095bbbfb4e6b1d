//! Tests that a reconciler that keeps failing is reported in the cluster's health verdict, and in the status of each run,
//! deployment and schedule that waits for it.

use std::sync::Arc;
use std::time::Duration;

use meta_client::testing::faulty::{Fault, Faulty};
use serde_json::json;

use crate::access::secured::{Secured, assert_response};

/// Starts a dispatcher whose writes to keys with this prefix are denied.
async fn start_with_denied_writes(prefix: &'static str) -> (Secured, Arc<Faulty>) {
    let mut site = Secured::new().await;
    let store = Arc::new(Faulty::new(site.kv.clone(), []));
    store.fail_writes(prefix, Fault::Denied, u32::MAX);
    site.add(store.clone(), |options| options.single_enable = false).await;
    (site, store)
}

/// Waits until every route reports the reconciler as failing, or, if `is_reported` is false, until none does.
async fn until_failure_reported(site: &Secured, reconciler: &str, routes: &[&str], is_reported: bool) {
    let text = format!("the reconciler {reconciler} of d1 has been failing since 20");
    for route in routes {
        testkit::eventually_async(Duration::from_secs(60), route, || async {
            let response = site.call("viewer", &format!("GET {route}")).await;
            assert_response(&response, 200, "");
            assert!(!response.text.contains("permission denied"), "a viewer must not see the error text");
            if response.text.contains(&text) == is_reported { Ok(()) } else { Err(response.text) }
        })
        .await;
    }
}

#[tokio::test]
async fn a_waiting_run_reports_its_failing_reconciler_until_it_recovers() {
    let (site, store) = start_with_denied_writes("/job-application/").await;
    let fields = json!({ "mode": "application", "parallelism": 1, "flinkConfiguration": {} });
    assert_response(&site.submit("alice", "t", &site.upload("alice").await, fields).await, 200, "");
    let routes = ["/run-async/t", "/ui/runs/t", "/ui/"];
    until_failure_reported(&site, "applications", &routes, true).await;
    assert_response(&site.call("admin", "GET /reconcilers?local=true").await, 200, "permission denied");
    store.stop_failing_writes();
    until_failure_reported(&site, "applications", &routes, false).await;
    site.stop().await;
}

#[tokio::test]
async fn deployments_and_schedules_report_their_failing_reconciler() {
    let (site, _) = start_with_denied_writes("/run/").await;
    let run = json!({ "jarId": site.upload("alice").await, "flinkConfiguration": { "engine": "process" } });
    let deployment = json!({ "upgrade-mode": "stateless", "run": run });
    assert_response(&site.send_json("alice", "PUT /deployments/a", &deployment).await, 200, "");
    let schedule = json!({ "cron": "@yearly", "run": run });
    assert_response(&site.send_json("alice", "PUT /schedules/a", &schedule).await, 200, "");
    assert!(site.call("alice", "POST /schedules/a/trigger").await.status < 300);
    until_failure_reported(&site, "deployments", &["/deployments/a", "/deployments"], true).await;
    until_failure_reported(&site, "schedules", &["/schedules/a", "/schedules"], true).await;
    site.stop().await;
}
