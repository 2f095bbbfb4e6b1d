//! Tests `run cancel` with filters.

use serde_json::{Value, json};

use crate::test_cluster::{TestCluster, start_with_package, stop_all};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");

/// Returns the job state of each run, in the order of submission.
async fn states(cluster: &TestCluster) -> Vec<Value> {
    let rows = cluster.json("run list").await;
    rows.as_array().unwrap().iter().map(|row| row["jobState"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_cancels_only_the_matching_runs_that_have_not_ended() {
    let (cluster, nodes) = start_with_package().await;
    let jar = cluster.rest().upload("hello.jar", std::fs::read(JAR).unwrap()).await;
    // The runs need more slots than the cluster has, so they keep waiting.
    for (trigger, batch) in [("t1", "bad"), ("t2", "good"), ("t3", "bad"), ("t4", "bad")] {
        let result =
            cluster.ctl(&format!("run submit --trigger-id {trigger} --label batch={batch} -p 7 {jar}")).await;
        assert_eq!(result.code, 0, "{result:?}");
    }
    assert_eq!(cluster.ctl("run cancel t4").await.code, 0);
    // The command needs either a trigger id or a non-empty filter.
    for line in ["run cancel", "run cancel --force --dry-run", "run cancel --team="] {
        cluster.exits(line, 2, "pass a trigger id, or select runs").await;
    }
    cluster.exits("run cancel --team= --since 1h", 2, "--team is empty").await;
    cluster.exits("run cancel t2 --label batch=bad", 2, "cannot be used with").await;
    cluster.exits("run cancel t2 --dry-run", 2, "cannot be used with").await;

    // Neither a dry run nor a failed request cancels anything.
    let listed =
        cluster.exits("run cancel --label batch=bad --dry-run", 0, "would cancel 2 runs (2 waiting").await;
    assert_eq!(Vec::from_iter(listed.lines().skip(1).map(|line| &line[..2])), ["t1", "t3"]);
    let unreachable = format!("--dispatcher {} run cancel --label batch=bad", crate::user::closed_port());
    cluster.exits(&unreachable, 3, "failed to cancel 2 of 2 runs").await;
    assert_eq!(states(&cluster).await, ["INITIALIZING", "INITIALIZING", "INITIALIZING", "CANCELED"]);

    let report = cluster.json("run cancel --label batch=bad").await;
    assert_eq!(json!([report["selected"], report["cancelled"], report["failed"]]), json!([2, 2, 0]));
    assert_eq!(
        json!([report["runs"][0]["trigger"], report["runs"][0]["outcome"]]),
        json!(["t1", "CANCELLED"])
    );
    assert_eq!(states(&cluster).await, ["CANCELED", "INITIALIZING", "CANCELED", "CANCELED"]);
    cluster.exits("run cancel --label batch=bad", 0, "no waiting or running run matches").await;
    assert_eq!(cluster.ok("run cancel --since 1h").await, "cancelled 1 run (1 waiting, 0 running)\n");
    stop_all(cluster, nodes).await;
}
