//! Tests a node that is configured with only the id of its Flink cluster, and finds the leading JobManager in the
//! store.

use kv_client::Kv as _;
use kv_types::PutRequest;

use super::*;

/// The record that a leading JobManager writes to the store. Its address is `flink-1:8081`.
const LEADER: &str = include_str!("../../../../../domain/records/testdata/flink-leader.json");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_waits_for_a_leader_and_is_submitted_to_the_current_one() {
    let fixture = Fixture::new().await;
    let mut options = fixture.options("a");
    options.config.flink_cluster_id = "/prices".into();
    // A cluster id and a REST address are mutually exclusive, and the fixture has set an address.
    assert!(options.config.flink_cluster().unwrap_err().to_string().contains("engine.flink.rest is set too"));
    options.config.flink_rest.clear();
    let node = fixture.cluster.node_with(options).await;
    let program = deploy(&fixture.cluster, &node, "app").await;
    let elect = async |address: &str| {
        let (key, value) = ("/flink-leader/prices".into(), LEADER.replace("flink-1:8081", address).into());
        fixture.cluster.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    };
    // The fake CLI fails with its own command line, which shows where the job was submitted.
    let job = fixture.cluster.admit(fixture.spec(&program, flink_main::FAILS_WITH_COMMAND_LINE, &[])).await;
    let has_wait_reason =
        |job: &Job| job.waiting.as_ref().is_some_and(|reason| reason.contains("cluster prices: "));
    fixture.cluster.until_job(&job, "the wait for a leader", has_wait_reason).await;

    // An invalid leader record must not fail the job, which waits for the next leader.
    elect("not an address").await;
    elect(&fixture.address).await;
    let command_line = fixture.cluster.until_exit(&job).await.text;
    assert!(command_line.contains(&format!(" -m {} ", fixture.address)), "{command_line}");
    // The node has already found the leader, so the CLI must not look for one itself.
    assert!(command_line.contains(" -Dhigh-availability.type=NONE "), "{command_line}");
    node.stop().await;
}
