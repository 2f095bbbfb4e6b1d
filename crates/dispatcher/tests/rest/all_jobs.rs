//! Tests the routes that report on all jobs. They are served from the watch cache, but must never be stale.

use std::sync::Arc;

use meta_client::Kv;
use meta_client::testing::faulty::Faulty;
use serde_json::{Value, json};

use crate::support::Cluster;

/// Starts two dispatchers. Also returns the second one's store client, for fault injection.
async fn cluster() -> (Cluster, Arc<Faulty>) {
    let mut cluster = Cluster::start(1).await;
    let store = Arc::new(Faulty::new(cluster.kv.clone(), []));
    cluster.add_dispatcher(store.clone() as Arc<dyn Kv>).await;
    (cluster, store)
}

async fn submit(cluster: &Cluster, jar: &str, trigger: &str) -> String {
    let job = format!("{:032x}", trigger.bytes().fold(1_u128, |all, byte| all * 256 + u128::from(byte)));
    let body = json!({ "triggerId": trigger, "jarId": jar, "jobId": job }).to_string();
    let response = cluster.post(0, "/run-async", &body).await;
    assert_eq!(response.status, 200, "{}", response.text);
    job
}

/// Checks that the second dispatcher lists `job`. Returns the number of listed jobs and the number of running jobs.
async fn job_counts(cluster: &Cluster, job: &str) -> (usize, u64) {
    let list = cluster.get(1, "/jobs").await;
    let overview = cluster.get(1, "/jobs/overview").await;
    let ids = |body: &Value, id: &str| -> Vec<String> {
        let jobs = body["jobs"].as_array().unwrap();
        jobs.iter().map(|job| job[id].as_str().unwrap().to_owned()).collect()
    };
    let listed = ids(&list.json, "id");
    assert_eq!(listed, ids(&overview.json, "jid"));
    assert!(listed.iter().any(|id| id == job), "{job} is not among {listed:?}");
    let cluster = cluster.get(1, "/overview").await;
    (listed.len(), cluster.json["jobs-running"].as_u64().unwrap())
}

#[tokio::test]
async fn every_dispatcher_lists_a_new_job_immediately() {
    let (cluster, _) = cluster().await;
    // The node claims no job, so no job ends.
    let _node = cluster.non_claiming_node("n", 1).await;
    let jar = cluster.upload().await;
    for number in 1..=30 {
        let job = submit(&cluster, &jar, &format!("T{number}")).await;
        assert_eq!(job_counts(&cluster, &job).await, (number, number as u64));
        // Advance the store's revision with a key that the cache does not watch.
        cluster
            .kv
            .put(meta_types::PutRequest { key: "/elsewhere".into(), ..Default::default() })
            .await
            .unwrap();
        assert_eq!(job_counts(&cluster, &job).await, (number, number as u64));
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_lagging_watch_cache_does_not_make_job_lists_stale() {
    let (cluster, store) = cluster().await;
    // The node claims no job, so no job ends.
    let _node = cluster.non_claiming_node("n", 1).await;
    let jar = cluster.upload().await;
    let first = submit(&cluster, &jar, "T1").await;
    assert_eq!(job_counts(&cluster, &first).await, (1, 1));
    store.hold_watches(true);
    let second = submit(&cluster, &jar, "T2").await;
    assert_eq!(job_counts(&cluster, &second).await, (2, 2));
    store.hold_watches(false);
    let third = submit(&cluster, &jar, "T3").await;
    assert_eq!(job_counts(&cluster, &third).await, (3, 3));
    cluster.stop().await;
}
