//! Tests runs that need a *capability*: a feature that a node advertises in its registration. A job is placed only on a
//! node with the capabilities that it needs.

use serde_json::{Value, json};

use crate::support::fake_node::{BLOCKS_IN_MAIN, FINISHES};
use crate::support::{Cluster, D1, Slots, TestResponse};

async fn submit(
    cluster: &Cluster,
    trigger: &str,
    jar: &str,
    class: &str,
    configuration: Value,
) -> TestResponse {
    let body = json!({ "triggerId": trigger, "jarId": jar, "entryClass": class, "flinkConfiguration": configuration });
    cluster.post(D1, "/run-async", &body.to_string()).await
}

async fn until_waiting(cluster: &Cluster, trigger: &str, reason: &str) -> Value {
    let waits = || async {
        let run = cluster.get(D1, &format!("/run-async/{trigger}")).await.json["run"].clone();
        run["waiting"].as_str().is_some_and(|why| why.contains(reason)).then_some(run)
    };
    cluster.until(waits).await
}

#[tokio::test]
async fn a_run_that_waits_for_a_capability_reports_it_and_does_not_block_later_runs() {
    let cluster = Cluster::with_dispatchers(1).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    // `first` occupies the only slot.
    submit(&cluster, "first", &jar, BLOCKS_IN_MAIN, json!({})).await;
    cluster.until_true(|| async { node.starts() == 1 }).await;
    // On Flink, an environment variable needs the capability `flink-client`, which the fake node lacks.
    submit(
        &cluster,
        "needs",
        &jar,
        FINISHES,
        json!({ "engine": "flink", "containerized.master.env.API_KEY": "hunter2" }),
    )
    .await;
    until_waiting(&cluster, "needs", "capabilities flink-client").await;
    submit(&cluster, "later", &jar, FINISHES, json!({})).await;
    until_waiting(&cluster, "later", "free slots").await;

    // When the slot becomes free, `later` overtakes the run that still waits for the capability.
    cluster.delete(D1, "/run-async/first").await;
    cluster.until_true(|| async { node.starts() == 2 }).await;
    until_waiting(&cluster, "needs", "capabilities flink-client").await;

    // JVM options cause a warning on Flink, and an invalid one is rejected.
    let on_flink = json!({ "engine": "flink", "env.java.opts.taskmanager": "-Xmx1g" });
    let warned = submit(&cluster, "warned", &jar, FINISHES, on_flink).await;
    assert!(warned.json["warnings"].to_string().contains("no effect under engine flink"), "{}", warned.text);
    let rejected = submit(&cluster, "bad", &jar, FINISHES, json!({ "env.java.opts": "-version" })).await;
    assert_eq!(rejected.status, 400, "{}", rejected.text);
    cluster.stop().await;
}

#[tokio::test]
async fn a_system_property_needs_its_capability_and_gets_no_warning() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    // Under engine `flink`, this key would get a warning.
    let accepted = submit(&cluster, "t", &jar, FINISHES, json!({ "kubernetes.namespace": "a" })).await;
    assert_eq!(accepted.json, json!({ "request-id": "t" }));
    let run: Value = serde_json::from_str(&cluster.record("/run/t")).unwrap();
    let job = cluster.record(&format!("/job/{}", run["job"].as_str().unwrap()));
    assert_eq!(serde_json::from_str::<Value>(&job).unwrap()["requires"], json!(["system-properties"]));
    cluster.stop().await;
}

#[tokio::test]
async fn the_list_of_nodes_omits_the_retired_capabilities_that_are_stored() {
    let cluster = Cluster::with_dispatchers(1).await;
    let listed = cluster.get(D1, "/nodes").await.json["nodes"][0].clone();
    let stored = cluster.record(&format!("/node/{}", listed["node"].as_str().unwrap()));
    assert!(stored.contains("\"ledgers\""), "{stored}");
    assert_eq!(listed["capabilities"], json!([]));
    cluster.stop().await;
}
