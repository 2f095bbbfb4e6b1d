//! Kills real replicas, dispatchers and nodes during runs (job submissions). Each run must create exactly one job.
//! `JobCluster::start` takes the numbers of replicas, dispatchers and nodes. `run_request` takes a trigger id (the
//! idempotency key) and a fake main class. Each start of a `Once*` class adds `JOB_ID ATTEMPT` to `world.starts()`.

use std::time::Duration;

use raft_tests::process_faults::{Stopped, processes_of};
use raft_tests::{JobCluster, RECOVERY, job_ids, job_of, job_reaches, run_request};
use testkit::eventually_async;

#[tokio::test(flavor = "multi_thread")]
async fn a_run_starts_once_if_the_leader_is_killed_after_the_submission() {
    let world = JobCluster::start(3, 2, 2, |options| options);
    let jar = world.upload().await;
    let starts_file = world.starts_file();
    let (status, body) = world
        .cluster
        .rest(0)
        .post("/run-async", &run_request(&jar, "during", "Once", &[&starts_file]))
        .await
        .unwrap();
    assert_eq!((status, body["request-id"].as_str()), (200, Some("during")), "{body}");
    let killed_leader = world.cluster.kill_leader();
    let rest = world.cluster.rest(1);
    let job = job_of(&rest, "during").await;
    job_reaches(&rest, &job, "FINISHED").await;
    assert_eq!(world.starts(), [format!("{job} 1")], "main() started once");
    assert_eq!(job_ids(&rest).await, std::slice::from_ref(&job));
    // Each surviving replica reports the same job.
    for endpoint in world.cluster.endpoints.iter().filter(|endpoint| **endpoint != killed_leader) {
        let status = world.cluster.ctl_at(endpoint).json(&["run", "status", "during"]);
        assert!(status.to_string().contains(&job), "{endpoint} says {status}");
    }
    world.cluster.ctl().ok(&["doctor"]); // The cluster's health checks must pass.
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_starts_once_if_its_dispatcher_is_killed_right_after_accepting_it() {
    let world = JobCluster::start(3, 2, 2, |options| options);
    let jar = world.upload().await;
    let starts_file = world.starts_file();
    let request = run_request(&jar, "orphan", "Once", &[&starts_file]);
    let (status, _) = world.cluster.rest(0).post("/run-async", &request).await.unwrap();
    world.cluster.kill("dispatcher-1"); // The server of `rest(0)`.
    assert_eq!(status, 200);
    let rest = world.cluster.rest(1);
    let job = job_of(&rest, "orphan").await;
    job_reaches(&rest, &job, "FINISHED").await;
    assert_eq!(world.starts(), [format!("{job} 1")]);
    let (status, retried) = rest.post("/run-async", &request).await.unwrap();
    assert_eq!((status, retried["request-id"].as_str()), (200, Some("orphan")), "an equal retry: {retried}");
    assert_eq!(job_ids(&rest).await, [job]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_jobmaster_process_hands_its_job_over() {
    let world = JobCluster::start(3, 1, 2, |options| options);
    let jar = world.upload().await;
    let starts_file = world.starts_file();
    let rest = world.cluster.rest(0);
    let request = run_request(&jar, "moves", "OnceForever", &[&starts_file]);
    assert_eq!(rest.post("/run-async", &request).await.unwrap().0, 200);
    let job = job_of(&rest, "moves").await;
    job_reaches(&rest, &job, "RUNNING").await;
    let owner = rest.get_ok("/run-async/moves").await["run"]["job-node"].as_str().expect("a node").to_owned();
    let old_pids = processes_of(&job);
    assert!(!old_pids.is_empty(), "the running job has processes");
    world.cluster.kill(&owner);
    eventually_async(RECOVERY, "a second attempt starts elsewhere", || async {
        if world.starts().len() == 2 { Ok(()) } else { Err(format!("{:?}", world.starts())) }
    })
    .await;
    assert_eq!(world.starts(), [format!("{job} 1"), format!("{job} 2")]);
    assert!(
        old_pids.iter().all(|pid| !processes_of(&job).contains(pid)),
        "the first attempt's processes are gone"
    );
    job_reaches(&rest, &job, "RUNNING").await;
    assert_eq!(job_ids(&rest).await, std::slice::from_ref(&job));
    assert_eq!(rest.patch(&format!("/jobs/{job}?mode=cancel")).await.unwrap().0, 202);
    job_reaches(&rest, &job, "CANCELED").await;
    eventually_async(RECOVERY, "no process of the job is left", || async {
        let left = processes_of(&job);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_dispatchers_and_one_trigger_make_one_job_fifty_times() {
    let world = JobCluster::start(3, 2, 2, |options| options);
    let jar = world.upload().await;
    let (first, second) = (world.cluster.rest(0), world.cluster.rest(1));
    for round in 0..50 {
        let trigger = format!("both-{round}");
        let request = run_request(&jar, &trigger, "Hello", &[]);
        let (left, right) =
            tokio::join!(first.post("/run-async", &request), second.post("/run-async", &request));
        let (left, right) = (left.unwrap(), right.unwrap());
        assert_eq!(left, right, "both get the same response");
        assert_eq!(left.0, 200, "{}", left.1);
    }
    let mut jobs = Vec::new();
    for round in 0..50 {
        jobs.push(job_of(&second, &format!("both-{round}")).await);
    }
    jobs.sort();
    jobs.dedup();
    assert_eq!(jobs.len(), 50, "one job per trigger id");
    let mut listed = job_ids(&first).await;
    listed.sort();
    assert_eq!(listed, jobs, "and no other job");
    world.cluster.ctl().ok(&["doctor"]);
}

/// How long the store has no quorum: as long as a slow election, and longer than a store call's default timeout.
const OUTAGE_DURATION: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread")]
async fn a_post_while_the_store_has_no_quorum_waits_for_it() {
    let world = JobCluster::start(3, 1, 1, |options| options);
    let jar = world.upload().await;
    let rest = world.cluster.rest(0);
    world.cluster.kill("replica-1");
    // Paused, not killed: on a busy machine a restart can outlast the dispatcher's 10 s deadline.
    let paused = Stopped::stop(&[world.cluster.pids["replica-2"]]);
    let request = run_request(&jar, "waits", "Hello", &[]);
    let posted = tokio::spawn(async move { rest.post("/run-async", &request).await });
    tokio::time::sleep(OUTAGE_DURATION).await;
    assert!(!posted.is_finished(), "responded without a quorum: {:?}", posted.await);
    drop(paused); // Resumes the replica.
    let (status, body) = posted.await.unwrap().unwrap();
    assert_eq!((status, body["request-id"].as_str()), (200, Some("waits")), "{body}");
    let rest = world.cluster.rest(0);
    let job = job_of(&rest, "waits").await;
    job_reaches(&rest, &job, "FINISHED").await;
    assert_eq!(job_ids(&rest).await, [job]);
}
