//! Tests that a dispatcher reports ended jobs, although its watch cache holds only live runs and jobs.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::support::fake_node::{FINISHES, RUNS_FOREVER, THROWS_IN_MAIN};
use crate::support::{Cluster, D1, D2, Slots};

async fn submit(cluster: &Cluster, jar: &str, class: &str) {
    let body = json!({ "triggerId": class, "jarId": jar, "entryClass": class }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    cluster.until_completed(D1, class).await;
}

async fn counts(cluster: &Cluster, dispatcher: usize) -> Value {
    let overview = cluster.get(dispatcher, "/overview").await.json;
    let names = ["jobs-running", "jobs-finished", "jobs-failed", "jobs-cancelled", "slots-available"];
    names.iter().map(|name| (*name, overview[*name].clone())).collect()
}

#[tokio::test]
async fn ended_jobs_are_counted_but_not_among_the_live_records() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(4)).await;
    let jar = cluster.upload().await;
    for class in [FINISHES, THROWS_IN_MAIN, RUNS_FOREVER] {
        submit(&cluster, &jar, class).await;
    }
    let expected = json!({
        "jobs-running": 1, "jobs-finished": 1, "jobs-failed": 1, "jobs-cancelled": 0, "slots-available": 3,
    });
    cluster.until_true(|| async { counts(&cluster, D1).await == expected }).await;
    cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
    assert_eq!(counts(&cluster, D2).await, expected, "a new dispatcher agrees");

    let live = cluster.get(D2, "/records/live").await.json;
    assert_eq!(live["totals"], json!({ "runs": 3, "jobs": 3 }));
    let of_kind = |prefix: &str| -> Vec<&Value> {
        let records = live["records"].as_array().unwrap().iter();
        records.filter(|record| record["key"].as_str().unwrap().starts_with(prefix)).collect()
    };
    // Each run's trigger id is its entry class.
    assert_eq!(
        of_kind("/job/").iter().map(|job| &job["value"]["trigger"]).collect::<Vec<_>>(),
        [RUNS_FOREVER]
    );
    // All three runs are completed: a run completes when main() has created its job or has failed.
    assert!(of_kind("/run/").is_empty() && of_kind("/job-index").is_empty(), "{live}");
    cluster.stop().await;
}
