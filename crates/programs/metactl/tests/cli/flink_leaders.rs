//! Tests how `cluster status` and `doctor` show the Flink clusters that use the store for high availability.

use serde_json::json;

use crate::test_cluster::TestCluster;

#[tokio::test(flavor = "multi_thread")]
async fn status_lists_flink_leaders_and_doctor_warns_of_ha_data_without_a_leader() {
    let cluster = TestCluster::start().await;
    let leader = include_str!("../../../../domain/records/testdata/flink-leader.json").trim();
    cluster.ok(&format!("put /flink-leader/prices {leader}")).await;
    // Only `prices-old` has HA data without a leader. The key `stray` is in no cluster's directory.
    for key in ["prices/plans/1", "prices-old/plans/1", "prices-old/plans/2", "stray"] {
        cluster.ok(&format!("put /flink-ha/{key} x")).await;
    }
    // These values are from `flink-leader.json`.
    let row = json!({
        "id": "prices", "leader": "http://flink-1:8081", "version": "2.3.0", "elected-at-ms": 1_798_524_000_000_u64
    });
    assert_eq!(cluster.json("cluster status").await["flink-clusters"], json!([row]));
    assert!(cluster.ok("cluster status").await.contains("http://flink-1:8081"));
    let warnings = cluster.json("doctor").await["warnings"].clone();
    let [warning] = &warnings.as_array().unwrap()[..] else { panic!("{warnings}") };
    assert!(warning.as_str().unwrap().ends_with("metactl del --prefix /flink-ha/prices-old/"), "{warning}");
    cluster.stop().await;
}
