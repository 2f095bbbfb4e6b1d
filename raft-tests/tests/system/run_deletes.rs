//! Deletes a run (a job submission) while its main() is running. The process must die, and a resubmission with the same
//! trigger id, `T9`, must be rejected. The cluster has one replica, two dispatchers (REST servers) and one node.

use std::time::Duration;

use raft_tests::process_faults::processes_of;
use raft_tests::{JobCluster, RECOVERY, run_request};
use serde_json::json;
use testkit::eventually_async;

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_runs_main_is_gone_and_its_id_does_not_run_again() {
    let world = JobCluster::start(1, 2, 1, |options| options);
    let jar = world.upload().await;
    let (first, second) = (world.cluster.rest(0), world.cluster.rest(1));
    let starts_file = world.starts_file();
    // A run gets its job id at submission. With `signal`, the run then stays LAUNCHING until main() reports that its job
    // has started. `OnceForever` records its start in `starts_file`, sleeps, and never reports.
    let mut request = run_request(&jar, "T9", "OnceForever", &[&starts_file]);
    request["flinkConfiguration"] = json!({ "engine.process.created": "signal" });
    assert_eq!(first.post("/run-async", &request).await.unwrap().0, 200);
    let job = second.get_ok("/run-async/T9").await["run"]["jobid"].as_str().expect("a job").to_owned();
    eventually_async(RECOVERY, "main() runs", || async {
        if processes_of(&job).is_empty() { Err("the job has no process".to_owned()) } else { Ok(()) }
    })
    .await;
    // Without the `signal` setting, the run would complete within these 1.5 s.
    let waited = second.get_ok("/run-async/T9?wait=1500ms").await;
    assert_eq!(
        (&waited["status"]["id"], &waited["run"]["phase"]),
        (&json!("IN_PROGRESS"), &json!("LAUNCHING"))
    );
    // Delete the run through one dispatcher, while a client waits for its result at the other.
    let waiter = second.get("/run-async/T9?wait=60s");
    let deleted = async {
        let deleted = first.delete("/run-async/T9").await.unwrap();
        // The response promises that the processes are dead, so check without waiting.
        (deleted, processes_of(&job))
    };
    let (waiter, (deleted, survivors)) =
        tokio::time::timeout(Duration::from_secs(30), async { tokio::join!(waiter, deleted) })
            .await
            .expect("the wait and the delete return");
    assert_eq!((deleted.0, survivors), (200, vec![]), "{}", deleted.1);
    assert_eq!(waiter.unwrap().0, 404, "the waiting client sees the deletion");
    assert_eq!(second.get("/run-async/T9").await.unwrap().0, 404);
    let (status, body) = second.post("/run-async", &request).await.unwrap();
    assert_eq!(status, 409, "{body}");
    let error = body["errors"][0].as_str().unwrap_or_default();
    assert!(error.contains("run T9 was deleted at 20"), "{body}"); // "20" starts the year of a timestamp.
    assert_eq!(world.starts(), [format!("{job} 1")], "main() started once"); // 1 is the attempt.
    world.cluster.ctl().ok(&["doctor"]);
}
