//! Measures the latency of listings and status queries with 10,000 runs, 500 of them running, and the idle resource usage.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use meta_client::{EtcdKv, EtcdOptions, Kv};
use meta_types::RangeRequest;
use raft_tests::{JobCluster, run_request};
use records::keys::JobKey;
use records::record::JobState;
use records::{Scope, View};
use testkit::{Rest, eventually_async};

use raft_tests::figures::{Latencies, cpu, ms, rss_mib};

const RUNS: usize = 10_000;
const SLEEPING: usize = 500;
const CLIENTS: usize = 8;
const SAMPLES: usize = 1000;
/// The cluster is quiescent once the store has had no write for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of samples of each route that reads every job.
const FULL_SCAN_SAMPLES: usize = 100;
const IDLE: Duration = Duration::from_secs(30);
/// The longest wait for the jobs to start, and for the cluster to become quiescent.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Prints the latencies, the memory and the idle CPU usage.
pub async fn measure() -> Result<()> {
    let world = JobCluster::start(3, 2, 1, |o| {
        o.unsecured("the figures are of the loopback default").set("node.slots", SLEEPING.to_string())
    });
    let (rest, jar) = (world.cluster.rest(0), world.upload().await);
    submit_sleepers(&rest, &jar, 0..RUNS).await?;
    running(&world.cluster.endpoints, SLEEPING).await?;
    wait_until_quiescent(&world.cluster.endpoints).await?;
    println!("GET /run-async?limit=100   {}", pages(&rest).await?.told());
    println!("    wanted p99 under 50 ms");
    let status = |n: usize| format!("/run-async/sleeps-{}", n * 7919 % RUNS);
    println!("GET /run-async/TRIGGER     {}", sample(&rest, status, SAMPLES).await.told());
    println!("    wanted p99 under 10 ms");
    idle(&world.cluster.pids).await;
    for path in ["/overview", "/nodes", "/jobs/overview"] {
        println!("GET {path:<23}{}", sample(&rest, |_| path.to_owned(), FULL_SCAN_SAMPLES).await.told());
    }
    Ok(())
}

/// Submits runs whose jobs sleep for ever.
pub async fn submit_sleepers(rest: &Rest, jar: &str, numbers: std::ops::Range<usize>) -> Result<()> {
    let begun = Instant::now();
    let count = numbers.len();
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..CLIENTS {
        let (rest, jar, numbers) = (rest.clone(), jar.to_owned(), numbers.clone());
        clients.spawn(async move {
            for number in numbers.skip(client).step_by(CLIENTS) {
                let request = run_request(&jar, &format!("sleeps-{number}"), "Forever", &[]);
                let (status, body) = rest.post("/run-async", &request).await?;
                ensure!(status == 200, "{status} {body}");
            }
            Ok(())
        });
    }
    while let Some(done) = clients.join_next().await {
        done??;
    }
    println!("{count} runs submitted in {:.1} s by {CLIENTS} clients", begun.elapsed().as_secs_f64());
    Ok(())
}

/// Waits until `jobs` jobs are running. It reads the store directly, so that it adds no load to a measured dispatcher.
pub async fn running(endpoints: &[String], jobs: usize) -> Result<()> {
    let kv = EtcdKv::connect(endpoints, EtcdOptions::default())?;
    let begun = Instant::now();
    eventually_async(TIMEOUT, "the jobs run", || async {
        let view = View::load(&kv, Scope::jobs()).await.map_err(|e| e.to_string())?;
        let all = view.all::<JobKey>().map_err(|e| e.to_string())?;
        let running = all.iter().filter(|(_, job)| job.state == JobState::Running).count();
        if running >= jobs { Ok(()) } else { Err(format!("{running} run")) }
    })
    .await;
    println!("{jobs} of them run {:.1} s later", begun.elapsed().as_secs_f64());
    Ok(())
}

/// Waits until the writes stop. The scheduler writes one wait reason for each queued job.
pub async fn wait_until_quiescent(endpoints: &[String]) -> Result<()> {
    let kv = EtcdKv::connect(endpoints, EtcdOptions::default())?;
    let begun = Instant::now();
    let (mut last, mut since) = (0, Instant::now());
    while since.elapsed() < QUIET_PERIOD {
        ensure!(begun.elapsed() < TIMEOUT, "the writes to the store do not stop");
        let revision = kv.range(RangeRequest::get("costs/none")).await?.revision;
        if revision != last {
            (last, since) = (revision, Instant::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    println!("nothing is written any more {:.1} s later", (begun.elapsed() - since.elapsed()).as_secs_f64());
    Ok(())
}

/// Pages through all runs three times, and returns the latency of each page.
async fn pages(rest: &Rest) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    for _ in 0..3 {
        let mut path = "/run-async?limit=100".to_owned();
        let mut seen = 0;
        loop {
            let begun = Instant::now();
            let (runs, next) = rest.page(&path).await?;
            latencies.push(begun.elapsed());
            seen += runs;
            match next {
                Some(next) => path = next,
                None => break,
            }
        }
        ensure!(seen == RUNS, "{seen} runs in the pages");
    }
    Ok(latencies)
}

async fn sample(rest: &Rest, path: impl Fn(usize) -> String, times: usize) -> Latencies {
    let mut latencies = Latencies::default();
    for number in 0..times {
        let path = path(number);
        let begun = Instant::now();
        rest.get_ok(&path).await;
        latencies.push(begun.elapsed());
    }
    latencies
}

/// Prints the CPU and memory usage of each process while there are no requests.
pub async fn idle(pids: &BTreeMap<String, u32>) {
    let before: Vec<Duration> = pids.values().map(|pid| cpu(*pid)).collect();
    tokio::time::sleep(IDLE).await;
    for ((name, pid), before) in pids.iter().zip(before) {
        let took = cpu(*pid).saturating_sub(before);
        println!(
            "idle {:<13} {:>5.2} % CPU ({} in {} s), {:>6.1} MiB",
            name,
            100.0 * took.as_secs_f64() / IDLE.as_secs_f64(),
            ms(took),
            IDLE.as_secs(),
            rss_mib(*pid)
        );
    }
}
