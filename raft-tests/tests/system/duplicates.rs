//! Submits three copies of each run at once to a real cluster, while leaders and dispatchers are killed. Each trigger id
//! (the run's idempotency key) must create exactly one job. Once a dispatcher has acknowledged a run, the replicas' own
//! REST API must report the run's job.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use raft_tests::{JobCluster, RECOVERY, job_ids, run_request};
use serde_json::{Value, json};
use testkit::{Rest, eventually_async};

/// This many runs are submitted at once, so that a dispatcher batches several into one transaction.
const CONCURRENT_RUNS: usize = 12;
const PAUSE_BETWEEN_BATCHES: Duration = Duration::from_millis(250); // Leaves CPU time to other tests.

/// POSTs `body`, or GETs if there is none. Tries the servers in turn from index `first`, and retries a 503.
async fn send_until_ok(servers: &[Rest], first: usize, path: &str, body: Option<&Value>) -> Value {
    eventually_async(RECOVERY, path, || async {
        for rest in servers.iter().cycle().skip(first).take(servers.len()) {
            let response = match body {
                Some(body) => rest.post(path, body).await,
                None => rest.get(path).await,
            };
            match response {
                Ok((200, body)) => return Ok(body),
                Ok((503, _)) | Err(_) => {}
                Ok((status, body)) => panic!("{path} failed with {status}: {body}"),
            }
        }
        Err("no server is available".to_owned())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_duplicate_submissions_create_one_job_under_kills() {
    let rounds = testkit::campaign_size(1, 2); // Rounds of kills: 2 with `METASTORE_CAMPAIGNS=full`.
    // Three replicas, two dispatchers, one node, and no limit on the number of queued runs.
    let mut world = JobCluster::start(3, 2, 1, |options| options.set("run.queue.max", "0"));
    let (jar, cluster) = (world.upload().await, &world.cluster);
    let dispatchers = [cluster.rest(0), cluster.rest(1)];
    let admin_cert_dir = cluster.context().parent().unwrap();
    let replicas: Vec<_> = cluster
        .endpoints
        .iter()
        .map(|endpoint| Rest::secured(&cluster.url(endpoint), admin_cert_dir, None))
        .collect();
    let fault_task = tokio::task::spawn_blocking(move || {
        for round in 0..rounds {
            let cluster = &mut world.cluster;
            let leader = cluster.kill_leader();
            let number = cluster.endpoints.iter().position(|endpoint| *endpoint == leader).unwrap() + 1;
            cluster.restart(&format!("replica-{number}"));
            let dispatcher = format!("dispatcher-{}", round % 2 + 1);
            cluster.kill(&dispatcher);
            cluster.restart(&dispatcher);
        }
        world
    });
    // Submits one copy of run `number`, which stays queued. Returns `number` and the job id that a replica reports.
    let submit = async |number: usize, copy: usize| {
        let mut run = run_request(&jar, &format!("t{number}"), "Hello", &[]);
        run["require"] = json!({ "zone": "none" }); // No node has this label.
        send_until_ok(&dispatchers, copy, "/run-async", Some(&run)).await;
        let status = send_until_ok(&replicas, copy, &format!("/run-async/t{number}"), None).await;
        (number, status["run"]["jobid"].as_str().unwrap().to_owned())
    };
    let mut jobs = BTreeMap::new();
    while !fault_task.is_finished() {
        let copies = (jobs.len()..jobs.len() + CONCURRENT_RUNS)
            .flat_map(|number| [0, 1, 2].map(|copy| submit(number, copy)));
        for (number, job) in join_all(copies).await {
            assert_eq!(*jobs.entry(number).or_insert_with(|| job.clone()), job, "run t{number} has two jobs");
        }
        tokio::time::sleep(PAUSE_BETWEEN_BATCHES).await;
    }
    let world = fault_task.await.unwrap();
    println!("{} runs", jobs.len());
    assert_eq!(BTreeSet::from_iter(job_ids(&dispatchers[0]).await), jobs.into_values().collect());
    world.cluster.ctl().ok(&["doctor"]);
}
