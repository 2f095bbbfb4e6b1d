//! Tests how commands identify a run or a job (by trigger id, job id or id prefix), and what `run describe` shows as the
//! records of a run expire.

use serde_json::json;

use crate::{
    test_cluster::{TestCluster, stop_all},
    user::User,
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");

/// Pads a prefix with zeros to a full job id.
fn id(prefix: &str) -> String {
    format!("{prefix:0<32}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_is_identified_by_its_trigger_id_or_a_unique_id_prefix() {
    let (user, cluster) = (User::new(), TestCluster::start().await);
    let nodes = vec![cluster.start_node("n1").await];
    let rest = cluster.rest();
    let jar = rest.upload("hello.jar", std::fs::read(JAR).unwrap()).await;
    let (first, second, third) = (id("abcd1111"), id("abcd2222"), id("12345678"));
    // The trigger id of the third run is a prefix of the second job's id. No node has nine slots, so the jobs wait.
    for (trigger, job) in [("first", &first), ("second", &second), ("abcd2", &third)] {
        let body = json!({ "jarId": jar, "triggerId": trigger, "jobId": job, "parallelism": 9 });
        assert_eq!(rest.post("/run-async", &body).await.unwrap().0, 200);
    }
    for source in [cluster.via_store(), cluster.via_dispatcher()] {
        for (line, code, text) in [
            ("job status ABCD1", 0, "trigger: first\n".to_owned()),
            ("job status first", 0, format!("job: {first}\n")),
            ("job status abcd2", 0, format!("job: {third}\n")),
            ("job cancel abcd", 2, format!("ambiguous: it matches the jobs {first}, {second};")),
            ("job cancel 123", 5, "at least 4 digits".to_owned()),
            ("job logs ffff", 5, "there is no job ffff".to_owned()),
            ("run describe abcd22", 0, "Trigger id:     second\n".to_owned()),
            ("run status abcd2222", 0, "trigger: second\n".to_owned()),
            ("run status 1234", 5, "there is no run 1234".to_owned()),
            ("run delete 1234", 5, "there is no run 1234".to_owned()),
        ] {
            user.expect(&format!("{source} {line}"), code, &text);
        }
    }
    cluster.exits("run cancel abcd1", 0, &format!("job {first} is being cancelled")).await;
    assert!(cluster.exits("run wait abcd1111", 11, "").await.starts_with("CANCELED: cancelled by a user\n"));
    cluster.exits("run delete abcd2222", 0, "").await;
    assert_eq!(cluster.json("run status second").await["status"], "DELETED");
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_described_from_the_records_that_are_left() {
    let (user, cluster) = (User::new(), TestCluster::start().await);
    let nodes = vec![cluster.start_node("n1").await];
    let submit =
        format!("run submit --trigger-id t -p 9 --label team=a=b --env DB_PASSWORD=sesame {JAR} it's");
    cluster.ok(&submit).await;
    assert_eq!(cluster.exits(&submit, 0, "this request is a replay").await, "t\n");
    cluster.exits(&submit.replace("a=b", "c"), 4, "labels").await;
    let job = cluster.json("run status t").await["job"].as_str().unwrap().to_owned();
    let shows_reason = || async {
        let status = cluster.ok("run status t").await;
        if status.lines().next().unwrap().contains("needs 9 slots") { Ok(status) } else { Err(status) }
    };
    let status =
        testkit::eventually_async(crate::test_cluster::TIMEOUT, "the verdict has the reason", shows_reason)
            .await;
    assert!(status.starts_with("INITIALIZING: ") && status.contains("\nlabels: team=a=b\n"), "{status}");
    let through_dispatcher = format!("{} run describe t", cluster.via_dispatcher());
    assert!(!user.expect(&through_dispatcher, 0, "not served through a dispatcher").contains("PASSWORD"));

    cluster.exits("run cancel t", 0, "").await;
    cluster.exits("--command-timeout 30s run wait t", 11, "").await;
    let stored = cluster.ok(&format!("get /job/{job} --print-value-only")).await;
    let describe = async |name: &str| {
        let text = cluster.ok(&format!("run describe {name}")).await;
        for part in
            ["Trigger id:     t\n", "Labels:         team=a=b\n", r"'it'\''s'", "DB_PASSWORD=******\n"]
        {
            assert!(text.starts_with("CANCELED: ") && text.contains(part), "{part} in:\n{text}");
        }
        text
    };
    // Delete the records one by one, as retention would. `/run-token/t` is the idempotency record of the trigger id.
    assert!(describe("t").await.contains("answered a repeated request"));
    cluster.ok("del /run/t").await;
    assert!(describe("t").await.contains("\nTimeline\n"), "the idempotency record leads to the job");
    cluster.ok(&format!("del /job/{job}")).await;
    assert!(!describe("t").await.contains("\nTimeline\n"), "only the idempotency record is left");
    cluster.ok("del /run-token/t").await;
    cluster.exits("run describe t", 5, "there is no run t").await;
    // Put only the job's record back.
    let put = meta_types::PutRequest {
        key: format!("/job/{job}").into(),
        value: stored.into(),
        ..Default::default()
    };
    cluster.kv.put(put).await.unwrap();
    assert!(describe(&job[..6]).await.contains("\nTimeline\n"), "only the job is left");
    cluster.exits(&format!("run status {job}"), 5, "has expired: see metactl job describe").await;
    stop_all(cluster, nodes).await;
}
