//! Tests the routes that report on all jobs. They are served from the watch cache, but must never be stale.

use std::sync::Arc;

use kv_client::Kv;
use kv_client::testing::faulty::Faulty;
use serde_json::{Value, json};

use crate::support::{Cluster, D1, D2, Slots};

/// Starts two dispatchers. Also returns the second one's store client, for fault injection.
async fn cluster() -> (Cluster, Arc<Faulty>) {
    let mut cluster = Cluster::with_dispatchers(1).await;
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone() as Arc<dyn Kv>).await;
    (cluster, store)
}

async fn submit(cluster: &Cluster, jar: &str, trigger: &str) -> String {
    // Derive a unique job id from the bytes of the trigger id.
    let job = format!("{:032x}", trigger.bytes().fold(1_u128, |all, byte| all * 256 + u128::from(byte)));
    let body = json!({ "triggerId": trigger, "jarId": jar, "jobId": job }).to_string();
    let response = cluster.post(D1, "/run-async", &body).await;
    assert_eq!(response.status, 200, "{}", response.text);
    job
}

/// Asserts that the second dispatcher lists `job`, that it lists `total` jobs, and that it counts them all as running.
async fn assert_listed(cluster: &Cluster, job: &str, total: usize) {
    let list = cluster.get(D2, "/jobs").await;
    let overview = cluster.get(D2, "/jobs/overview").await;
    let ids = |body: &Value, id: &str| -> Vec<String> {
        let jobs = body["jobs"].as_array().unwrap();
        jobs.iter().map(|job| job[id].as_str().unwrap().to_owned()).collect()
    };
    let listed = ids(&list.json, "id");
    assert_eq!(listed, ids(&overview.json, "jid"));
    assert!(listed.iter().any(|id| id == job), "{job} is not among {listed:?}");
    let counts = cluster.get(D2, "/overview").await;
    assert_eq!(listed.len(), total);
    assert_eq!(counts.json["jobs-running"], total);
}

#[tokio::test]
async fn every_dispatcher_lists_a_new_job_immediately() {
    let (cluster, _) = cluster().await;
    // The node claims no job, so no job ends.
    let _node = cluster.add_non_claiming_node("n", Slots(1)).await;
    let jar = cluster.upload().await;
    for number in 1..=30 {
        let job = submit(&cluster, &jar, &format!("T{number}")).await;
        assert_listed(&cluster, &job, number).await;
        // Advance the store's revision with a key that the cache does not watch.
        cluster
            .kv
            .put(kv_types::PutRequest { key: "/elsewhere".into(), ..Default::default() })
            .await
            .unwrap();
        assert_listed(&cluster, &job, number).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_lagging_watch_cache_does_not_make_job_lists_stale() {
    let (cluster, store) = cluster().await;
    // The node claims no job, so no job ends.
    let _node = cluster.add_non_claiming_node("n", Slots(1)).await;
    let jar = cluster.upload().await;
    let first = submit(&cluster, &jar, "T1").await;
    assert_listed(&cluster, &first, 1).await;
    store.hold_watches(true);
    let second = submit(&cluster, &jar, "T2").await;
    assert_listed(&cluster, &second, 2).await;
    store.hold_watches(false);
    let third = submit(&cluster, &jar, "T3").await;
    assert_listed(&cluster, &third, 3).await;
    cluster.stop().await;
}
