//! Tests that each flag of `metactl run submit` reaches the job's spec, both with a local JAR and with the id of an
//! uploaded JAR. Also tests repeated submissions, invalid input, and the cancellation of a job that is still waiting.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::eventually_async;

use crate::{
    exit,
    test_cluster::{TestCluster, start_with_package, stop_all},
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");

/// Returns the `spec` from the stored record of a run's job.
async fn spec_of(cluster: &TestCluster, trigger: &str) -> Value {
    let status = cluster.json(&format!("run status {trigger}")).await;
    let job = status["job"].as_str().unwrap_or_else(|| panic!("{status}")).to_owned();
    let record = cluster.ok(&format!("get /job/{job} --print-value-only")).await;
    serde_json::from_str::<Value>(&record).unwrap()["spec"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_flag_reaches_the_job_spec() {
    let (cluster, nodes) = start_with_package().await;
    let rest = cluster.rest();
    let id = rest.upload("hello.jar", std::fs::read(JAR).unwrap()).await;
    // The same request with short and with long flags. It needs more slots than the cluster has, so the jobs keep
    // waiting.
    let short = format!("-c a.Main -C lib:1.0 -p 7 -s /tmp/sp-1 -n {JAR} -- --date 2025-01-01 -p 3");
    let long = format!(
        "--class a.Main --classpath lib:1.0 --parallelism 7 --savepoint /tmp/sp-1 --allow-non-restored-state {id} \
         --date 2025-01-01 -p 3"
    );
    for (trigger, line) in [("T1", &short), ("T2", &long)] {
        let result = cluster.ctl(&format!("run submit --trigger-id {trigger} {line}")).await;
        assert!(result.code == 0 && result.stdout.contains(trigger), "{result:?}");
        let spec = spec_of(&cluster, trigger).await;
        let actual = json!({
            "class": spec["entry_class"], "packages": spec["class_path"][0]["unit"]["name"], "parallelism": spec["parallelism"],
            "savepoint": spec["savepoint_path"], "allow_non_restored_state": spec["allow_non_restored_state"], "args": spec["args"],
        });
        let expected = json!({
            "class": "a.Main", "packages": "lib", "parallelism": 7,
            "savepoint": "/tmp/sp-1", "allow_non_restored_state": true, "args": ["--date", "2025-01-01", "-p", "3"],
        });
        assert_eq!(actual, expected, "{line}: {spec}");
        // Repeating the request is a retry. Omitting a flag makes it a different request with the same id, which is a
        // conflict.
        assert_eq!(cluster.ctl(&format!("run submit --trigger-id {trigger} {line}")).await.code, 0);
        let other = line.replace("-n ", "").replace("--allow-non-restored-state ", "");
        cluster
            .exits(
                &format!("run submit --trigger-id {trigger} {other}"),
                exit::CONFLICT,
                "allowNonRestoredState",
            )
            .await;
    }
    // `./nosuch.jar` is a local path. The other two are JAR ids, with and without Flink's upload directory.
    cluster.exits("run submit ./nosuch.jar", exit::USAGE, "there is no file ./nosuch.jar").await;
    cluster
        .exits("run submit /flink-web-upload/nosuch.jar", exit::NOT_FOUND, "there is no JAR \"nosuch.jar\"")
        .await;
    cluster.exits("run submit nosuch.jar", exit::NOT_FOUND, "there is no JAR \"nosuch.jar\"").await;
    cluster.exits("run submit app:1.0.0", exit::USAGE, "pass -C app:1.0.0 -c CLASS").await;
    cluster.exits(&format!("run submit -p 0 {JAR}"), exit::USAGE, "at least 1").await;

    // For a job that has no node, `--force` is the same as a normal cancellation.
    for (trigger, flag) in [("T1", ""), ("T2", " --force")] {
        let job = cluster.json(&format!("run status {trigger}")).await["job"].as_str().unwrap().to_owned();
        assert_eq!(cluster.ctl(&format!("job cancel {job}{flag}")).await.code, 0);
        // `run wait` reports the cancellation, whether it starts before or after the run has completed.
        cluster.exits_with(&format!("run wait {trigger}"), exit::JOB_CANCELLED).await;
        let has_completed = || async {
            let status = cluster.json(&format!("run status {trigger}")).await;
            if status["status"] == "COMPLETED" { Ok(()) } else { Err(status.to_string()) }
        };
        eventually_async(Duration::from_secs(60), "the run completes", has_completed).await;
        cluster.exits_with(&format!("run wait {trigger}"), exit::JOB_CANCELLED).await;
    }
    // Without `--trigger-id`, each submission generates and prints a new id.
    let generated_ids =
        [cluster.ok(&format!("run submit {JAR}")).await, cluster.ok(&format!("run submit {JAR}")).await];
    assert_ne!(generated_ids[0], generated_ids[1]);
    for trigger in generated_ids {
        cluster.ok(&format!("run status {}", trigger.trim())).await;
    }
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flags_before_the_jar_configure_the_run_and_flags_after_it_go_to_the_job() {
    let (cluster, nodes) = start_with_package().await;
    // The last value of a key wins. `--env NAME` without a value copies the variable, which Cargo sets here.
    let flags = "-D a=1 -Da=2=3 -D env.java.opts.all=-Xmx1g --env TZ=UTC --env CARGO_PKG_NAME -p 7";
    let result = cluster.ctl(&format!("run submit --trigger-id T1 {flags} {JAR} --env prod -n -Dx=y")).await;
    // A warning says that `--env` would have to come before the JAR to apply to the run.
    assert!(result.code == 0 && result.stderr.contains("before the JAR"), "{result:?}");
    let spec = spec_of(&cluster, "T1").await;
    let expected = json!({
        "a": "2=3", "env.java.opts.all": "-Xmx1g",
        "containerized.master.env.TZ": "UTC", "containerized.master.env.CARGO_PKG_NAME": "metactl",
    });
    assert_eq!(spec["configuration"], expected);
    assert_eq!(spec["args"], json!(["--env", "prod", "-n", "-Dx=y"]));

    cluster
        .exits(
            &format!("run submit --trigger-id T2 -p 7 {JAR} --follow --label x"),
            exit::OK,
            "before the JAR",
        )
        .await;
    assert_eq!(spec_of(&cluster, "T2").await["args"], json!(["--follow", "--label", "x"]));

    cluster.exits(&format!("run submit --trigger-id T3 {JAR} -n x"), exit::USAGE, "-n after the JAR").await;
    cluster.exits("run status T3", exit::NOT_FOUND, "there is no run T3").await;

    cluster.exits(&format!("run submit -D a {JAR}"), exit::USAGE, "expected KEY=VALUE").await;
    cluster.exits(&format!("run submit --env NO_SUCH_VARIABLE {JAR}"), exit::USAGE, "not set").await;
    cluster.exits(&format!("run submit --env JOB_ID=1 {JAR}"), exit::USAGE, "JOB_ID is reserved").await;
    // `node list` shows the processes' capabilities.
    let listed = cluster.json("node list").await.to_string();
    assert!(listed.contains("system-properties"), "{listed}");
    stop_all(cluster, nodes).await;
}
