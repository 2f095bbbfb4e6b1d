//! Tests how `metactl` and the REST API show a completed run whose Flink job is waiting, or whose `main()` fails after
//! it has submitted the job. A run is the submission of a job: it completes when the job is created, not when it ends.

use kv_client::Stored;
use records::keys::{JobKey, JobOwnerKey};
use records::record::{Engine, Exit, Job, JobOwner, JobState};
use records::{JobId, Scope, TxnBuilder, commit};
use serde_json::Value;

use crate::{
    exit,
    test_cluster::{TIMEOUT, TestCluster, stop_all},
};

/// Rewrites the job's record as its owner would.
async fn update_job(cluster: &TestCluster, id: &JobId, change: impl Fn(&mut Job) + Sync) {
    let any_id = 0;
    let lease = cluster.kv.lease_grant(any_id, TIMEOUT * 10).await.unwrap().id;
    let owner = JobOwner { node: "a".into(), incarnation: 1, slots: 0, work_dir: None, ..Default::default() };
    let (key, scope) = (JobKey::new(id), Scope::default().and_job(id));
    let written = commit(&*cluster.kv, &scope, |view| {
        let found: Stored<Job> = view.get(&key)?.unwrap();
        let mut job = found.value.clone();
        change(&mut job);
        let txn = TxnBuilder::new().if_unchanged(&key, &found).put(&key, &job);
        Ok(txn.put_leased(&JobOwnerKey::new(id), &owner, lease).returning(()))
    });
    written.await.unwrap();
}

async fn get_json(cluster: &TestCluster, path: &str) -> Value {
    let (_status, body) = cluster.rest().get(path).await.unwrap();
    body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_completed_run_shows_what_its_job_waits_for_and_a_late_failure_of_main() {
    let cluster = TestCluster::start().await;
    let nodes = vec![cluster.start_node("a").await];
    let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
    // No node has nine slots, so no node claims the job, and the test can rewrite its record.
    cluster.ok(&format!("run submit --trigger-id t -p 9 {jar}")).await;
    let id: JobId = cluster.json("run status t").await["job"].as_str().unwrap().parse().unwrap();
    let reason = "waiting for the Flink cluster";
    update_job(&cluster, &id, |job| {
        job.spec.engine = Engine::Flink;
        job.state = JobState::Running;
        // A run completes when its job has been created.
        job.created_at_ms = Some(1);
        job.waiting = Some(records::record::WaitReason::other(reason));
    })
    .await;
    let run = get_json(&cluster, "/run-async/t?wait=30s").await;
    assert_eq!(run["status"]["id"], "COMPLETED", "{run}");
    assert_eq!(run["run"]["waiting"], reason, "{run}");
    assert_eq!(get_json(&cluster, &format!("/jobs/{id}/status")).await["waiting"], reason);
    for command in ["run status t", "run list", "job list"] {
        assert!(cluster.ok(command).await.contains(reason), "{command}");
    }
    cluster.exits("run wait t --timeout 3s", exit::UNAVAILABLE, reason).await;

    // main() fails after the run has completed.
    update_job(&cluster, &id, |job| job.last_failure = Some(Exit { text: "boom".into(), ..Exit::default() }))
        .await;
    let waited = cluster.ctl("run wait t --timeout 30s").await;
    assert!(waited.code == exit::JOB_FAILED && waited.stdout.contains("boom"), "{waited:?}");
    assert_eq!(get_json(&cluster, "/run-async/t").await["run"]["main-failure"]["stack-trace"], "boom");
    stop_all(cluster, nodes).await;
}
