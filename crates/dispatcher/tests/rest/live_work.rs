//! Tests that a dispatcher reports ended jobs, although its watch cache holds only live runs and jobs.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::support::Cluster;

async fn submit(cluster: &Cluster, jar: &str, class: &str) {
    let body = json!({ "triggerId": class, "jarId": jar, "entryClass": class }).to_string();
    assert_eq!(cluster.post(0, "/run-async", &body).await.status, 200);
    cluster.completed(0, class).await;
}

async fn counts(cluster: &Cluster, dispatcher: usize) -> Value {
    let overview = cluster.get(dispatcher, "/overview").await.json;
    let names = ["jobs-running", "jobs-finished", "jobs-failed", "jobs-cancelled", "slots-available"];
    names.iter().map(|name| overview[*name].clone()).collect()
}

#[tokio::test]
async fn ended_jobs_are_counted_but_not_among_the_live_records() {
    let mut cluster = Cluster::start(1).await;
    cluster.node("n1", 4).await;
    let jar = cluster.upload().await;
    for class in ["Finish", "Throw", "Forever"] {
        submit(&cluster, &jar, class).await;
    }
    let expected = json!([1, 1, 1, 0, 3]);
    cluster.until(|| async { (counts(&cluster, 0).await == expected).then_some(()) }).await;
    cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
    assert_eq!(counts(&cluster, 1).await, expected, "a new dispatcher agrees");

    let live = cluster.get(1, "/records/live").await.json;
    assert_eq!(live["totals"], json!({ "runs": 3, "jobs": 3 }));
    let of_kind = |prefix: &str| -> Vec<&Value> {
        let records = live["records"].as_array().unwrap().iter();
        records.filter(|record| record["key"].as_str().unwrap().starts_with(prefix)).collect()
    };
    assert_eq!(of_kind("/job/").iter().map(|job| &job["value"]["trigger"]).collect::<Vec<_>>(), ["Forever"]);
    assert!(of_kind("/run/").is_empty() && of_kind("/job-index").is_empty(), "{live}");
    cluster.stop().await;
}
