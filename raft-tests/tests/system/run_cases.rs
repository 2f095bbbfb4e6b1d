//! Reproduces, on real clusters, failures that users of similar systems reported: client timeouts, shutdowns during
//! requests, and the loss of the dispatcher that received a JAR. Each acknowledged run must create exactly one job.
//! `JobCluster::start` takes the numbers of replicas, dispatchers (REST servers) and nodes. A job's main() appends the
//! line `JOB ATTEMPT` to the *starts* file. It then exits (`Once`), runs until killed (`OnceForever`) or sleeps (`Slow`).

use std::time::{Duration, Instant};

use raft_tests::process_faults::{is_gone, processes_of, send};
use raft_tests::rounds::steady_leases;
use raft_tests::{JobCluster, RECOVERY, job_ids, job_of, job_reaches, run_request};
use rustix::process::Signal;
use serde_json::json;
use testkit::{ClusterOptions, Rest, eventually_async};

/// This TTL outlasts every test, so work moves only when a lease is released, never because one expires.
const LEASE: &str = "10m";

pub(crate) fn long_leases(options: ClusterOptions) -> ClusterOptions {
    options.set("node.lease", LEASE).set("node.lease.margin", "60s").set("node.reattach-timeout", "200ms")
}

async fn wait_for_exit(pid: u32) {
    eventually_async(RECOVERY, "the process ends", || async {
        if is_gone(pid) { Ok(()) } else { Err(format!("{pid} runs")) }
    })
    .await;
}

/// Waits until the job's main() has started `count` times, and asserts that the attempts are numbered consecutively.
async fn wait_for_starts(world: &JobCluster, job: &str, count: usize) {
    let starts = || world.starts_of(job);
    eventually_async(RECOVERY, "main() starts", || async {
        if starts().len() >= count { Ok(()) } else { Err(format!("{:?}", starts())) }
    })
    .await;
    let attempts: Vec<String> = (1..=count).map(|attempt| format!("{job} {attempt}")).collect();
    assert_eq!(starts(), attempts);
}

/// main() takes 20 s. The client times out after 1 s and retries five times through both dispatchers. Then the leader dies.
/// With `engine.process.created: signal`, the run completes only at the end of main().
#[tokio::test(flavor = "multi_thread")]
async fn an_impatient_client_and_a_dead_leader_make_one_job() {
    const MAIN_DURATION: Duration = Duration::from_secs(20);
    let world = JobCluster::start(3, 2, 2, |options| options);
    let jar = world.upload().await;
    let seconds = MAIN_DURATION.as_secs().to_string();
    let mut request = run_request(&jar, "T1", "Slow", &[&world.starts_file(), &seconds]);
    request["flinkConfiguration"] = json!({ "engine.process.created": "signal" });
    let started_at = Instant::now();
    for retry in 0..6 {
        let rest = world.cluster.rest(retry % 2);
        let submit_and_wait = async {
            let (status, body) = rest.post("/run-async", &request).await.unwrap();
            assert_eq!((status, body["request-id"].as_str()), (200, Some("T1")), "{body}");
            rest.get("/run-async/T1?wait=30s").await.map(|(status, _)| status)
        };
        let timed_out = tokio::time::timeout(Duration::from_secs(1), submit_and_wait).await;
        assert!(timed_out.is_err(), "the wait ended early, at {:?}: {timed_out:?}", started_at.elapsed());
    }
    tokio::time::sleep((MAIN_DURATION / 2).saturating_sub(started_at.elapsed())).await;
    world.cluster.kill_leader(); // Halfway through main().
    let (first, second) = (world.cluster.rest(0), world.cluster.rest(1));
    let job = job_of(&second, "T1").await;
    assert!(started_at.elapsed() >= MAIN_DURATION, "the run completed before main() created its job");
    assert_eq!(job_of(&first, "T1").await, job);
    job_reaches(&first, &job, "FINISHED").await;
    assert_eq!(world.starts(), [format!("{job} 1")], "main() started once");
    assert_eq!(job_ids(&second).await, [job]);
    world.cluster.ctl().ok(&["doctor"]);
}

/// A JAR stays usable after the dispatcher that received it is killed and the other's upload directory is deleted.
#[tokio::test(flavor = "multi_thread")]
async fn a_jar_outlives_the_dispatcher_that_took_it() {
    let world = JobCluster::start(3, 2, 2, |options| options);
    let jar = world.upload().await;
    world.cluster.kill("dispatcher-1"); // It received the JAR.
    let rest = world.cluster.rest(1); // dispatcher-2
    let listed = rest.get_ok("/jars").await;
    assert_eq!(listed["files"][0]["id"], json!(jar), "{listed}");
    let upload_dir = world.cluster.path().join("dispatcher-2/upload");
    std::fs::remove_dir_all(&upload_dir).unwrap_or_else(|error| panic!("{}: {error}", upload_dir.display()));
    assert_eq!(rest.get_ok("/jars").await["files"][0]["id"], json!(jar));
    let request = run_request(&jar, "T1", "Once", &[&world.starts_file()]);
    assert_eq!(rest.post("/run-async", &request).await.unwrap().0, 200);
    let job = job_of(&rest, "T1").await;
    job_reaches(&rest, &job, "FINISHED").await;
    let second = rest.upload("second.jar", b"PK\x05\x06 stands in for another".to_vec()).await;
    assert_eq!(rest.get_ok("/jars").await["files"].as_array().map(Vec::len), Some(2), "{second}");
    world.cluster.ctl().ok(&["doctor"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_hands_its_jobs_over_on_sigterm() {
    let world = JobCluster::start(3, 1, 2, long_leases);
    let (rest, jar) = (world.cluster.rest(0), world.upload().await);
    let request = run_request(&jar, "moves", "OnceForever", &[&world.starts_file()]);
    assert_eq!(rest.post("/run-async", &request).await.unwrap().0, 200);
    let job = job_of(&rest, "moves").await;
    wait_for_starts(&world, &job, 1).await;
    let owner = rest.get_ok("/run-async/moves").await["run"]["job-node"].as_str().expect("a node").to_owned();
    let old_pids = processes_of(&job);
    let pid = world.cluster.pids[&owner];
    send(pid, Signal::TERM);
    wait_for_starts(&world, &job, 2).await;
    assert!(old_pids.iter().all(|pid| is_gone(*pid)), "the first attempt is over before the second starts");
    wait_for_exit(pid).await;
    assert_eq!(job_ids(&rest).await, [job]);
    world.cluster.ctl().ok(&["doctor"]);
}

/// Shuts a dispatcher down during submissions. Acknowledged runs must finish without waiting for a lease to expire.
async fn stop_dispatcher_during_submissions(world: &JobCluster) {
    const CLIENTS: usize = 4;
    let jar = world.upload().await;
    let (first, second) = (world.cluster.rest(0), world.cluster.rest(1));
    let file = world.starts_file();
    let pid = world.cluster.pids["dispatcher-1"];
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..CLIENTS {
        let (first, jar, file) = (first.clone(), jar.clone(), file.clone());
        clients.spawn(async move { submit_until_unavailable(&first, &jar, &file, client).await });
    }
    eventually_async(RECOVERY, "runs start", || async {
        if world.starts().len() >= CLIENTS { Ok(()) } else { Err(format!("{:?}", world.starts())) }
    })
    .await;
    send(pid, Signal::TERM);
    let mut acknowledged = Vec::new();
    while let Some(result) = clients.join_next().await {
        acknowledged.extend(result.unwrap());
    }
    wait_for_exit(pid).await;
    let mut jobs = Vec::new();
    for trigger in &acknowledged {
        let job = job_of(&second, trigger).await;
        job_reaches(&second, &job, "FINISHED").await;
        jobs.push(job);
    }
    for job in &jobs {
        let starts = world.starts().iter().filter(|line| line.starts_with(job.as_str())).count();
        assert!(starts >= 1, "job {job} FINISHED and main() never started");
    }
    jobs.sort();
    jobs.dedup();
    assert_eq!(jobs.len(), acknowledged.len(), "one job per run");
    world.cluster.ctl().ok(&["doctor"]);
}

/// Submits runs until one fails, and returns the acknowledged trigger ids. The only error status allowed is 503.
async fn submit_until_unavailable(rest: &Rest, jar: &str, file: &str, client: usize) -> Vec<String> {
    let mut acknowledged = Vec::new();
    loop {
        let trigger = format!("c{client}-{}", acknowledged.len());
        match rest.post("/run-async", &run_request(jar, &trigger, "Once", &[file])).await {
            Ok((200, _)) => acknowledged.push(trigger),
            Ok((status, body)) => {
                assert_eq!(status, 503, "{trigger}: {body}");
                return acknowledged;
            }
            Err(_) => return acknowledged,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_runs_finish_after_their_dispatcher_shuts_down() {
    stop_dispatcher_during_submissions(&JobCluster::start(3, 2, 1, long_leases)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_runs_finish_after_a_dispatcher_that_hosts_jobs_shuts_down() {
    stop_dispatcher_during_submissions(&JobCluster::start(3, 2, 0, long_leases)).await; // No separate node.
}

/// Requests that reuse a running job's id are rejected, and must not damage that job: after the leader and the job's
/// node are killed, the job restarts from the JAR that the rejected requests also named.
#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_duplicate_leaves_the_running_job_recoverable() {
    let world = JobCluster::start(3, 2, 2, steady_leases);
    let (first, second, jar) = (world.cluster.rest(0), world.cluster.rest(1), world.upload().await);
    let id = format!("{:032x}", 0xc5); // An arbitrary job id, which every request below asks for.
    let request_for = |trigger: &str| {
        let mut request = run_request(&jar, trigger, "OnceForever", &[&world.starts_file()]);
        request["jobId"] = json!(id);
        request
    };
    assert_eq!(first.post("/run-async", &request_for("first")).await.unwrap().0, 200);
    let job = job_of(&first, "first").await;
    assert_eq!(job, id);
    wait_for_starts(&world, &job, 1).await;
    for round in 0..5 {
        for rest in [&first, &second] {
            let (status, body) =
                rest.post("/run-async", &request_for(&format!("again-{round}"))).await.unwrap();
            assert_eq!(status, 409, "{body}");
            let synchronous_run = json!({ "jobId": id, "entryClass": "Hello" });
            let (status, body) = rest.post(&format!("/jars/{jar}/run"), &synchronous_run).await.unwrap();
            assert_eq!(status, 400, "{body}");
        }
    }
    // The job must also be able to restart after a client has deleted its JAR.
    assert_eq!(first.delete(&format!("/jars/{jar}")).await.unwrap().0, 200);
    let owner =
        second.get_ok("/run-async/first").await["run"]["job-node"].as_str().expect("a node").to_owned();
    world.cluster.kill_leader();
    world.cluster.kill(&owner);
    wait_for_starts(&world, &job, 2).await;
    job_reaches(&second, &job, "RUNNING").await;
    assert_eq!(job_ids(&first).await, [job]);
    world.cluster.ctl().ok(&["doctor"]);
}

/// After each kill, the other dispatcher must still find the run. `ROUNDS` sets the number of kills.
#[tokio::test(flavor = "multi_thread")]
async fn campaign_no_run_is_lost_when_the_leader_is_killed_after_each_response() {
    let rounds = testkit::rounds(testkit::campaign_size(1, 5));
    let mut world = JobCluster::start(3, 2, 2, |options| options);
    let jar = world.upload().await;
    for round in 0..rounds {
        let (writer, reader) = (world.cluster.rest(round % 2), world.cluster.rest((round + 1) % 2));
        let trigger = format!("r{round}");
        let request = run_request(&jar, &trigger, "Once", &[&world.starts_file()]);
        let (status, body) = writer.post("/run-async", &request).await.unwrap();
        let killed_leader = world.cluster.kill_leader();
        assert_eq!((status, body["request-id"].as_str()), (200, Some(trigger.as_str())), "{body}");
        let read_status = eventually_async(RECOVERY, "a response without the old leader", || async {
            match reader.get(&format!("/run-async/{trigger}")).await {
                Ok((503, body)) => Err(body.to_string()),
                Ok((status, _)) => Ok(status),
                Err(error) => Err(error.to_string()),
            }
        })
        .await;
        assert_eq!(read_status, 200, "round {round}: the acknowledged run was lost");
        let index = world
            .cluster
            .endpoints
            .iter()
            .position(|endpoint| *endpoint == killed_leader)
            .expect("a replica");
        world.cluster.restart(&format!("replica-{}", index + 1));
    }
    let rest = world.cluster.rest(0);
    let mut jobs = Vec::new();
    for round in 0..rounds {
        let job = job_of(&rest, &format!("r{round}")).await;
        job_reaches(&rest, &job, "FINISHED").await;
        assert!(world.starts().contains(&format!("{job} 1")), "main() of round {round}");
        jobs.push(job);
    }
    let mut listed = job_ids(&rest).await;
    jobs.sort();
    listed.sort();
    assert_eq!(listed, jobs, "one job per run");
    assert_eq!(world.starts().len(), rounds, "each main() started once");
    world.cluster.ctl().ok(&["doctor"]);
}
