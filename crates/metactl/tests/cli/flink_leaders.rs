//! Tests how the Flink clusters that use the store for high availability are shown.

use serde_json::json;

use crate::site::Site;

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_each_leader_and_doctor_each_cluster_without_one() {
    let site = Site::start().await;
    let leader = include_str!("../../../records/testdata/flink-leader.json").trim();
    site.ok(&format!("put /flink-leader/prices {leader}")).await;
    for key in ["prices/plans/1", "prices-old/plans/1", "prices-old/plans/2", "stray"] {
        site.ok(&format!("put /flink-ha/{key} x")).await;
    }
    let row = json!({
        "id": "prices", "leader": "http://flink-1:8081", "version": "2.3.0", "elected-at-ms": 1_798_524_000_000_u64
    });
    assert_eq!(site.json("cluster status").await["flink-clusters"], json!([row]));
    assert!(site.ok("cluster status").await.contains("http://flink-1:8081"));
    let warnings = site.json("doctor").await["warnings"].clone();
    let [warning] = &warnings.as_array().unwrap()[..] else { panic!("{warnings}") };
    assert!(warning.as_str().unwrap().ends_with("metactl del --prefix /flink-ha/prices-old/"), "{warning}");
    site.stop().await;
}
