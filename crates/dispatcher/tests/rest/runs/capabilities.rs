//! Tests runs with JVM options and environment variables on a cluster whose node has no capabilities.

use serde_json::{Value, json};

use crate::support::{Cluster, TestResponse};

async fn submit(
    cluster: &Cluster,
    trigger: &str,
    jar: &str,
    class: &str,
    configuration: Value,
) -> TestResponse {
    let body = json!({ "triggerId": trigger, "jarId": jar, "entryClass": class, "flinkConfiguration": configuration });
    cluster.post(0, "/run-async", &body.to_string()).await
}

async fn until_waiting(cluster: &Cluster, trigger: &str, reason: &str) -> Value {
    let waits = || async {
        let run = cluster.get(0, &format!("/run-async/{trigger}")).await.json["run"].clone();
        run["waiting"].as_str().is_some_and(|why| why.contains(reason)).then_some(run)
    };
    cluster.until(waits).await
}

#[tokio::test]
async fn a_run_that_waits_for_a_capability_reports_it_and_does_not_block_later_runs() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node("n1", 1).await;
    let jar = cluster.upload().await;
    submit(&cluster, "first", &jar, "Block", json!({})).await;
    cluster.until(|| async { (node.starts() == 1).then_some(()) }).await;
    submit(&cluster, "needs", &jar, "Finish", json!({ "containerized.master.env.API_KEY": "hunter2" })).await;
    let run = until_waiting(&cluster, "needs", "capabilities environment").await;
    submit(&cluster, "later", &jar, "Finish", json!({})).await;
    until_waiting(&cluster, "later", "free slots").await;

    // The value of the environment variable is masked.
    for path in ["config", "jobmanager/config"] {
        let shown = cluster.get(0, &format!("/jobs/{}/{path}", run["jobid"].as_str().unwrap())).await.text;
        assert!(shown.contains("API_KEY") && !shown.contains("hunter2"), "{shown}");
    }
    // When the slot becomes free, `later` overtakes the run that still waits for the capability.
    cluster.delete(0, "/run-async/first").await;
    cluster.until(|| async { (node.starts() == 2).then_some(()) }).await;
    until_waiting(&cluster, "needs", "capabilities environment").await;

    // JVM options cause a warning on Flink, and an invalid one is rejected.
    let on_flink = json!({ "engine": "flink", "env.java.opts.taskmanager": "-Xmx1g" });
    let warned = submit(&cluster, "warned", &jar, "Finish", on_flink).await;
    assert!(warned.json["warnings"].to_string().contains("no effect under engine flink"), "{}", warned.text);
    let rejected = submit(&cluster, "bad", &jar, "Finish", json!({ "env.java.opts": "-version" })).await;
    assert_eq!(rejected.status, 400, "{}", rejected.text);
    cluster.stop().await;
}
