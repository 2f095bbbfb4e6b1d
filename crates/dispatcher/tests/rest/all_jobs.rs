//! Answers about all jobs at once: made from a copy, and yet never older than the request.

use std::sync::Arc;

use meta_client::Kv;
use meta_client::testing::faulty::Faulty;
use serde_json::{Value, json};

use crate::support::Cluster;

/// Two dispatchers, and the second's way to the store.
async fn cluster() -> (Cluster, Arc<Faulty>) {
    let mut cluster = Cluster::start(1).await;
    let way = Arc::new(Faulty::new(cluster.kv.clone(), []));
    cluster.add_dispatcher(way.clone() as Arc<dyn Kv>).await;
    (cluster, way)
}

async fn submit(cluster: &Cluster, jar: &str, trigger: &str) -> String {
    let job = format!("{:032x}", trigger.bytes().fold(1_u128, |all, byte| all * 256 + u128::from(byte)));
    let body = json!({ "triggerId": trigger, "jarId": jar, "jobId": job }).to_string();
    let answer = cluster.post(0, "/run-async", &body).await;
    assert_eq!(answer.status, 200, "{}", answer.text);
    job
}

/// Every path that tells of all jobs, through the second dispatcher: how many jobs it knows, and whether of this one.
async fn seen(cluster: &Cluster, job: &str) -> (usize, u64) {
    let list = cluster.get(1, "/jobs").await;
    let overview = cluster.get(1, "/jobs/overview").await;
    let ids = |answer: &Value, id: &str| -> Vec<String> {
        let jobs = answer["jobs"].as_array().unwrap();
        jobs.iter().map(|job| job[id].as_str().unwrap().to_owned()).collect()
    };
    let listed = ids(&list.json, "id");
    assert_eq!(listed, ids(&overview.json, "jid"));
    assert!(listed.iter().any(|id| id == job), "{job} is not among {listed:?}");
    let cluster = cluster.get(1, "/overview").await;
    (listed.len(), cluster.json["jobs-running"].as_u64().unwrap())
}

#[tokio::test]
async fn a_job_is_told_of_at_once_by_every_dispatcher() {
    let (cluster, _) = cluster().await;
    // Jobs are there, and none of them ends.
    let _node = cluster.deaf_node("n", 1).await;
    let jar = cluster.upload().await;
    for number in 1..=30 {
        let job = submit(&cluster, &jar, &format!("T{number}")).await;
        assert_eq!(seen(&cluster, &job).await, (number, number as u64));
        // The store goes on where the copy does not see it.
        cluster
            .kv
            .put(meta_types::PutRequest { key: "/elsewhere".into(), ..Default::default() })
            .await
            .unwrap();
        assert_eq!(seen(&cluster, &job).await, (number, number as u64));
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_copy_that_stays_behind_is_not_answered_from() {
    let (cluster, way) = cluster().await;
    // Jobs are there, and none of them ends.
    let _node = cluster.deaf_node("n", 1).await;
    let jar = cluster.upload().await;
    let first = submit(&cluster, &jar, "T1").await;
    assert_eq!(seen(&cluster, &first).await, (1, 1));
    way.hold_watches(true);
    let second = submit(&cluster, &jar, "T2").await;
    assert_eq!(seen(&cluster, &second).await, (2, 2));
    way.hold_watches(false);
    let third = submit(&cluster, &jar, "T3").await;
    assert_eq!(seen(&cluster, &third).await, (3, 3));
    cluster.stop().await;
}
