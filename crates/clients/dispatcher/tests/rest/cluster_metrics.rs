//! Tests the metrics that every dispatcher exports for the whole cluster.

use kv_client::{Kv as _, TypedKey as _};
use kv_types::PutRequest;
use records::index::Facet;
use records::keys::FrozenKey;
use records::record::JobState;
use serde_json::json;

use crate::support::fake_node::{FAILS_IN_TASK, FINISHES, RUNS_FOREVER, THROWS_IN_MAIN};
use crate::support::{Cluster, D1, Slots, WAIT_TIMEOUT};

/// Returns a dispatcher's cluster-wide samples, without the prefix of their names.
async fn samples(cluster: &Cluster, dispatcher: usize) -> Vec<String> {
    let response = cluster.get(dispatcher, "/metrics").await;
    assert_eq!(response.status, 200);
    response.text.lines().filter_map(|line| Some(line.strip_prefix("metastore_cluster_")?.into())).collect()
}

/// Waits until every dispatcher exports all of `expected`.
async fn until_exported(cluster: &Cluster, expected: &[&str]) {
    for dispatcher in 0..cluster.dispatchers.len() {
        testkit::eventually_async(WAIT_TIMEOUT, "the samples are exported", || async {
            let found = samples(cluster, dispatcher).await;
            let missing = expected.iter().find(|sample| !found.iter().any(|line| line == **sample));
            match missing {
                Some(sample) => Err(format!("no {sample} in {found:#?}")),
                None => Ok(()),
            }
        })
        .await;
    }
}

async fn submit(cluster: &Cluster, jar: &str, trigger: &str, class: &str, Slots(parallelism): Slots) {
    let body = json!({ "triggerId": trigger, "jarId": jar, "entryClass": class, "parallelism": parallelism });
    let response = cluster.post(D1, "/run-async", &body.to_string()).await;
    assert_eq!(response.status, 200, "{}", response.text);
}

async fn put(cluster: &Cluster, key: String, value: &'static str) {
    cluster
        .kv
        .put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
        .await
        .unwrap();
}

#[tokio::test]
async fn every_dispatcher_reports_waiting_runs_slots_and_a_lost_node_with_its_package() {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(3)).await;
    let jar = cluster.upload().await;
    // The first job takes two of the three slots, so the second waits. A run is completed once its job has been created.
    submit(&cluster, &jar, "runs", RUNS_FOREVER, Slots(2)).await;
    cluster.until_completed(D1, "runs").await;
    submit(&cluster, &jar, "waits", RUNS_FOREVER, Slots(2)).await;
    let healthy = [
        "frozen 0",
        "server_nodes 1",
        "runs_waiting 1",
        // n1 and the two dispatchers.
        r#"nodes{state="alive"} 3"#,
        r#"nodes{state="lost"} 0"#,
        r#"slots{state="used"} 2"#,
        r#"slots{state="free"} 1"#,
        r#"jobs{state="running"} 1"#,
        r#"jobs{state="initializing"} 1"#,
        r#"packages{state="ready"} 1"#,
        r#"packages{state="lost"} 0"#,
    ];
    until_exported(&cluster, &healthy).await;

    node.die();
    let degraded = [
        "server_nodes 0",
        r#"nodes{state="lost"} 1"#,
        r#"slots{state="free"} 0"#,
        r#"jobs{state="restarting"} 1"#,
        r#"packages{state="lost"} 1"#,
    ];
    until_exported(&cluster, &degraded).await;
    let has_aged =
        |line: &String| line.strip_prefix("longest_run_wait_seconds ").is_some_and(|age| age != "0");
    cluster.until_true(|| async { samples(&cluster, D1).await.iter().any(has_aged) }).await;
    cluster.stop().await;
}

#[tokio::test]
async fn every_dispatcher_counts_each_ended_job_once_and_no_repaired_index_entry() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(4)).await;
    let jar = cluster.upload().await;
    // An index entry (`<state>/<time>/<job>`) of a cancelled job that does not exist. Its repair must not count as the
    // end of a job.
    put(&cluster, format!("{}000000000000/{:032}", Facet::state(JobState::Canceled).prefix(), 1), "{}").await;
    for class in [FINISHES, THROWS_IN_MAIN, FAILS_IN_TASK] {
        submit(&cluster, &jar, class, class, Slots(1)).await;
    }
    let ended = [
        r#"jobs_ended_total{state="finished"} 1"#,
        r#"jobs_ended_total{state="failed"} 2"#,
        r#"jobs_ended_total{state="canceled"} 0"#,
        "runs_waiting 0",
        "longest_run_wait_seconds 0",
    ];
    until_exported(&cluster, &ended).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_dispatcher_without_the_store_exports_no_stale_gauges() {
    let mut cluster = Cluster::without_dispatchers();
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    until_exported(&cluster, &["frozen 0"]).await;

    store.set_unreachable(true);
    let is_counter = |line: &String| line.starts_with("jobs_ended_total");
    cluster.until_true(|| async { samples(&cluster, D1).await.iter().all(is_counter) }).await;

    // During the outage, mark the cluster as frozen, as a restore does. The gauge must show that once the store is back.
    let marker = r#"{"v":1,"since_ms":0,"snapshot_revision":1}"#;
    put(&cluster, FrozenKey::new(&"1f".to_owned()).encode(), marker).await;
    store.set_unreachable(false);
    until_exported(&cluster, &["frozen 1"]).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_record_with_any_name_or_content_leaves_the_metrics_readable() {
    let cluster = Cluster::with_dispatchers(1).await;
    put(&cluster, records::keys::DeploymentKey { name: "a\"b".into() }.encode(), "damaged").await;
    let expected = r#"metastore_deployment_state{deployment="a\"b",state="unreadable"} 1"#;
    testkit::eventually_async(WAIT_TIMEOUT, "the deployment is exported", || async {
        let text = cluster.get(D1, "/metrics").await.text;
        let is_complete =
            text.contains("metastore_cluster_frozen 0") && text.lines().any(|line| line == expected);
        if is_complete { Ok(()) } else { Err(text) }
    })
    .await;
    cluster.stop().await;
}
