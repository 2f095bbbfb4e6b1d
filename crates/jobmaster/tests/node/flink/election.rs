//! Tests nodes that know only the id of their Flink cluster.

use meta_client::Kv as _;
use meta_types::PutRequest;

use super::*;

const LEADER: &str = include_str!("../../../../records/testdata/flink-leader.json");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_waits_for_a_leader_and_is_submitted_to_the_current_one() {
    let scene = Scene::new().await;
    let mut options = scene.options("a");
    options.host.flink_cluster_id = "/prices".into();
    assert!(options.host.flink_cluster().unwrap_err().to_string().contains("engine.flink.rest is set too"));
    options.host.flink_rest.clear();
    let node = scene.cluster.node_with(options).await;
    let program = deploy(&scene.cluster, &node, "app", "").await;
    let elect = async |address: &str| {
        let (key, value) = ("/flink-leader/prices".into(), LEADER.replace("flink-1:8081", address).into());
        scene.cluster.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    };
    let job = scene.cluster.admit(scene.spec(&program, "settings", &[])).await;
    let waits = |job: &Job| job.waiting.as_ref().is_some_and(|reason| reason.contains("cluster prices: "));
    scene.cluster.until_job(&job, "it waits for a leader", waits).await;

    elect("not an address").await;
    elect(&scene.address).await;
    let line = scene.cluster.until_over(&job).await.1.text;
    assert!(line.contains(&format!(" -m {} ", scene.address)), "{line}");
    assert!(line.contains(" -Dhigh-availability.type=NONE "), "{line}");
    node.stop().await;
}
