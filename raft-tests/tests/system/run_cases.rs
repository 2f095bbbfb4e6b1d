//! Cases that users of such systems reported, on real processes: impatient clients, members that stop while they are
//! asked, JARs whose member is gone (C2, C7 and C9 of the cases for jobs).

use std::time::{Duration, Instant};

use raft_tests::rounds::steady_leases;
use raft_tests::strike::{is_gone, processes_of, send};
use raft_tests::{JobCluster, RECOVERY, job_ids, job_of, job_reaches, run_request};
use rustix::process::Signal;
use serde_json::json;
use testkit::{ClusterOptions, Rest, eventually_async};

/// So long that nothing in these tests waits for a lease to run out: what goes on was handed over.
const NEVER: &str = "10m";

pub fn no_lease_ends(options: ClusterOptions) -> ClusterOptions {
    options.set("node.lease", NEVER).set("node.lease.margin", "60s").set("node.reattach-timeout", "200ms")
}

async fn until_gone(pid: u32) {
    eventually_async(RECOVERY, "the process ends", || async {
        if is_gone(pid) { Ok(()) } else { Err(format!("{pid} runs")) }
    })
    .await;
}

/// Waits until main() of the job was started so often, and wants each start to be the next attempt.
async fn starts_of(world: &JobCluster, job: &str, wanted: usize) {
    let starts = || world.starts_of(job);
    eventually_async(RECOVERY, "main() starts", || async {
        if starts().len() >= wanted { Ok(()) } else { Err(format!("{:?}", starts())) }
    })
    .await;
    let attempts: Vec<String> = (1..=wanted).map(|attempt| format!("{job} {attempt}")).collect();
    assert_eq!(starts(), attempts);
}

/// A main() of 20 s, a client that gives up after one, five retries through every dispatcher, and a dead leader.
#[tokio::test(flavor = "multi_thread")]
async fn an_impatient_client_and_a_dead_leader_make_one_job() {
    const MAIN: Duration = Duration::from_secs(20);
    let world = JobCluster::start(3, 2, 2, |o| o);
    let jar = world.upload().await;
    let seconds = MAIN.as_secs().to_string();
    let mut request = run_request(&jar, "T1", "Slow", &[&world.starts_file(), &seconds]);
    request["flinkConfiguration"] = json!({ "engine.process.created": "signal" });
    let begun = Instant::now();
    for attempt in 0..6 {
        let rest = world.cluster.rest(attempt % 2);
        // The run takes 20 s; asking for its end makes the client lose patience each time.
        let asked = async {
            let (status, body) = rest.post("/run-async", &request).await.unwrap();
            assert_eq!((status, body["request-id"].as_str()), (200, Some("T1")), "{body}");
            rest.get("/run-async/T1?wait=30s").await.map(|(status, _)| status)
        };
        let lost = tokio::time::timeout(Duration::from_secs(1), asked).await;
        assert!(lost.is_err(), "the run cannot be over after {:?}: {lost:?}", begun.elapsed());
    }
    // The length of the case, not a wait for something.
    tokio::time::sleep((MAIN / 2).saturating_sub(begun.elapsed())).await;
    world.cluster.kill_leader();
    let (a, b) = (world.cluster.rest(0), world.cluster.rest(1));
    let job = job_of(&b, "T1").await;
    assert!(begun.elapsed() >= MAIN, "completed when main() made the job, not before");
    assert_eq!(job_of(&a, "T1").await, job);
    job_reaches(&a, &job, "FINISHED").await;
    assert_eq!(world.starts(), [format!("{job} 1")], "main() started once");
    assert_eq!(job_ids(&b).await, [job]);
    world.cluster.ctl().ok(&["doctor"]);
}

/// A JAR is usable from every dispatcher, with the one that took it gone, and with the other's spool directory removed.
#[tokio::test(flavor = "multi_thread")]
async fn a_jar_outlives_the_dispatcher_that_took_it() {
    let world = JobCluster::start(3, 2, 2, |o| o);
    let jar = world.upload().await;
    world.cluster.kill("dispatcher-1");
    let rest = world.cluster.rest(1);
    let listed = rest.get_ok("/jars").await;
    assert_eq!(listed["files"][0]["id"], json!(jar), "{listed}");
    let spool = world.cluster.path().join("dispatcher-2/upload");
    std::fs::remove_dir_all(&spool).unwrap_or_else(|error| panic!("{}: {error}", spool.display()));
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
async fn a_jobmaster_process_that_is_told_to_stop_hands_its_jobs_over() {
    let world = JobCluster::start(3, 1, 2, no_lease_ends);
    let (rest, jar) = (world.cluster.rest(0), world.upload().await);
    let request = run_request(&jar, "moves", "OnceForever", &[&world.starts_file()]);
    assert_eq!(rest.post("/run-async", &request).await.unwrap().0, 200);
    let job = job_of(&rest, "moves").await;
    starts_of(&world, &job, 1).await;
    let owner = rest.get_ok("/run-async/moves").await["run"]["job-node"].as_str().expect("a node").to_owned();
    let before = processes_of(&job);
    let pid = world.cluster.pids[&owner];
    send(pid, Signal::TERM);
    starts_of(&world, &job, 2).await;
    assert!(before.iter().all(|pid| is_gone(*pid)), "the first attempt is over before the second starts");
    until_gone(pid).await;
    assert_eq!(job_ids(&rest).await, [job]);
    world.cluster.ctl().ok(&["doctor"]);
}

/// Case C9: what is asked of a dispatcher that stops is answered, or done by another; nothing waits for its lease.
async fn a_dispatcher_stops_while_it_is_asked(world: &JobCluster) {
    const CLIENTS: usize = 4;
    let jar = world.upload().await;
    let (a, b) = (world.cluster.rest(0), world.cluster.rest(1));
    let file = world.starts_file();
    let pid = world.cluster.pids["dispatcher-1"];
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..CLIENTS {
        let (a, jar, file) = (a.clone(), jar.clone(), file.clone());
        clients.spawn(async move { acknowledged(&a, &jar, &file, client).await });
    }
    eventually_async(RECOVERY, "runs are taken", || async {
        if world.starts().len() >= CLIENTS { Ok(()) } else { Err(format!("{:?}", world.starts())) }
    })
    .await;
    send(pid, Signal::TERM);
    let mut taken = Vec::new();
    while let Some(done) = clients.join_next().await {
        taken.extend(done.unwrap());
    }
    until_gone(pid).await;
    let mut jobs = Vec::new();
    for trigger in &taken {
        let job = job_of(&b, trigger).await;
        job_reaches(&b, &job, "FINISHED").await;
        jobs.push(job);
    }
    for job in &jobs {
        let starts = world.starts().iter().filter(|line| line.starts_with(job.as_str())).count();
        assert!(starts >= 1, "job {job} FINISHED and main() never started");
    }
    jobs.sort();
    jobs.dedup();
    assert_eq!(jobs.len(), taken.len(), "one job a run");
    world.cluster.ctl().ok(&["doctor"]);
}

/// Posts until the dispatcher does not answer any more; the triggers that it acknowledged. While it stops it may say
/// 503, and nothing else.
async fn acknowledged(rest: &Rest, jar: &str, file: &str, client: usize) -> Vec<String> {
    let mut taken = Vec::new();
    loop {
        let trigger = format!("c{client}-{}", taken.len());
        match rest.post("/run-async", &run_request(jar, &trigger, "Once", &[file])).await {
            Ok((200, _)) => taken.push(trigger),
            Ok((status, body)) => {
                assert_eq!(status, 503, "{trigger}: {body}");
                return taken;
            }
            Err(_) => return taken,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dispatcher_that_is_told_to_stop_leaves_nothing_undone() {
    a_dispatcher_stops_while_it_is_asked(&JobCluster::start(3, 2, 1, no_lease_ends)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dispatcher_that_hosts_jobmasters_leaves_nothing_undone() {
    a_dispatcher_stops_while_it_is_asked(&JobCluster::start(3, 2, 0, no_lease_ends)).await;
}

/// Case C5: a duplicate that is refused touches nothing of the job that runs. With the leader and the job's own process
/// killed afterwards the job is recovered, on the package that the duplicates named as well.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_duplicate_leaves_the_running_job_recoverable() {
    let world = JobCluster::start(3, 2, 2, steady_leases);
    let (a, b, jar) = (world.cluster.rest(0), world.cluster.rest(1), world.upload().await);
    let id = format!("{:032x}", 0xc5);
    let named = |trigger: &str| {
        let mut request = run_request(&jar, trigger, "OnceForever", &[&world.starts_file()]);
        request["jobId"] = json!(id);
        request
    };
    assert_eq!(a.post("/run-async", &named("first")).await.unwrap().0, 200);
    let job = job_of(&a, "first").await;
    assert_eq!(job, id);
    starts_of(&world, &job, 1).await;
    for round in 0..5 {
        for rest in [&a, &b] {
            let (status, body) = rest.post("/run-async", &named(&format!("again-{round}"))).await.unwrap();
            assert_eq!(status, 409, "{body}");
            let sync = json!({ "jobId": id, "entryClass": "Hello" });
            let (status, body) = rest.post(&format!("/jars/{jar}/run"), &sync).await.unwrap();
            assert_eq!(status, 400, "{body}");
        }
    }
    // Nor does the deletion of the JAR, which the job may need again.
    assert_eq!(a.delete(&format!("/jars/{jar}")).await.unwrap().0, 200);
    let owner = b.get_ok("/run-async/first").await["run"]["job-node"].as_str().expect("a node").to_owned();
    world.cluster.kill_leader();
    world.cluster.kill(&owner);
    starts_of(&world, &job, 2).await;
    job_reaches(&b, &job, "RUNNING").await;
    assert_eq!(job_ids(&a).await, [job]);
    world.cluster.ctl().ok(&["doctor"]);
}

/// Case C10: what was acknowledged is stored. The leader is killed the moment the POST is answered, each time; the next
/// one knows the trigger, and so does the other dispatcher at once. `LEADER_ROUNDS` sets the number of kills.
#[tokio::test(flavor = "multi_thread")]
async fn campaign_a_leader_killed_right_after_each_answer_has_lost_none() {
    let rounds = std::env::var("LEADER_ROUNDS")
        .map_or(testkit::campaign_size(1, 5), |text| text.parse().expect("a number"));
    let mut world = JobCluster::start(3, 2, 2, |o| o);
    let jar = world.upload().await;
    for round in 0..rounds {
        let (posted, asked) = (world.cluster.rest(round % 2), world.cluster.rest((round + 1) % 2));
        let trigger = format!("r{round}");
        let request = run_request(&jar, &trigger, "Once", &[&world.starts_file()]);
        let (status, body) = posted.post("/run-async", &request).await.unwrap();
        let dead = world.cluster.kill_leader();
        assert_eq!((status, body["request-id"].as_str()), (200, Some(trigger.as_str())), "{body}");
        let known = eventually_async(RECOVERY, "an answer without the old leader", || async {
            match asked.get(&format!("/run-async/{trigger}")).await {
                Ok((503, body)) => Err(body.to_string()),
                Ok((status, _)) => Ok(status),
                Err(error) => Err(error.to_string()),
            }
        })
        .await;
        assert_eq!(known, 200, "round {round}: acknowledged and then unknown");
        let index = world.cluster.endpoints.iter().position(|endpoint| *endpoint == dead).expect("a replica");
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
    assert_eq!(listed, jobs, "one job a run");
    assert_eq!(world.starts().len(), rounds, "each main() started once");
    world.cluster.ctl().ok(&["doctor"]);
}
