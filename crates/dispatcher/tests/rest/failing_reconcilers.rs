//! Tests that a reconciler which keeps failing shows in the verdict, and in the status of what waits for it.

use std::sync::Arc;
use std::time::Duration;

use meta_client::testing::faulty::{Fault, Faulty};
use serde_json::json;

use crate::access::secured::{Secured, assert_response};

/// Starts a dispatcher that may not put keys with this prefix.
async fn denying(prefix: &'static str) -> (Secured, Arc<Faulty>) {
    let mut site = Secured::new().await;
    let store = Arc::new(Faulty::new(site.kv.clone(), []));
    store.fail_writes(prefix, Fault::Denied, u32::MAX);
    site.add(store.clone(), |options| options.single_enable = false).await;
    (site, store)
}

/// Waits until each of these routes names the reconciler as failing, or until none does.
async fn until_named(site: &Secured, reconciler: &str, routes: &[&str], is_named: bool) {
    let text = format!("the reconciler {reconciler} of d1 has been failing since 20");
    for route in routes {
        testkit::eventually_async(Duration::from_secs(60), route, || async {
            let response = site.call("viewer", &format!("GET {route}")).await;
            assert_response(&response, 200, "");
            assert!(!response.text.contains("permission denied"), "a viewer gets no error");
            if response.text.contains(&text) == is_named { Ok(()) } else { Err(response.text) }
        })
        .await;
    }
}

#[tokio::test]
async fn a_run_names_the_reconciler_that_it_waits_for_until_that_recovers() {
    let (site, store) = denying("/job-application/").await;
    let fields = json!({ "mode": "application", "parallelism": 1, "flinkConfiguration": {} });
    assert_response(&site.submit("alice", "t", &site.upload("alice").await, fields).await, 200, "");
    let routes = ["/run-async/t", "/ui/runs/t", "/ui/"];
    until_named(&site, "applications", &routes, true).await;
    assert_response(&site.call("admin", "GET /reconcilers?local=true").await, 200, "permission denied");
    store.stop_failing_writes();
    until_named(&site, "applications", &routes, false).await;
    site.stop().await;
}

#[tokio::test]
async fn deployments_and_schedules_name_the_reconciler_that_they_wait_for() {
    let (site, _) = denying("/run/").await;
    let run = json!({ "jarId": site.upload("alice").await, "flinkConfiguration": { "engine": "process" } });
    let deployment = json!({ "upgrade-mode": "stateless", "run": run });
    assert_response(&site.send_json("alice", "PUT /deployments/a", &deployment).await, 200, "");
    let schedule = json!({ "cron": "@yearly", "run": run });
    assert_response(&site.send_json("alice", "PUT /schedules/a", &schedule).await, 200, "");
    assert!(site.call("alice", "POST /schedules/a/trigger").await.status < 300);
    until_named(&site, "deployments", &["/deployments/a", "/deployments"], true).await;
    until_named(&site, "schedules", &["/schedules/a", "/schedules"], true).await;
    site.stop().await;
}
