//! Measures the latency of listings and status queries with 10,000 runs, 500 of them running, and the idle resource usage.
//! A *run* is the submission of a job. Jobs sleep forever and the only node has 500 slots, so the rest stay queued.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kv_client::{EtcdKv, EtcdOptions, Kv};
use kv_types::RangeRequest;
use raft_tests::measurements::{Latencies, cpu, ms, rss_mib};
use raft_tests::{JobCluster, run_request};
use records::keys::JobKey;
use records::record::JobState;
use records::{Scope, View};
use testkit::{Rest, eventually_async};

const RUNS: usize = 10_000;
const RUNNING_JOBS: usize = 500;
const CLIENTS: usize = 8;
const SAMPLES: usize = 1000;
/// Sample N queries run N * PRIME_STRIDE modulo RUNS, which scatters the samples over all runs.
const PRIME_STRIDE: usize = 7919;
/// The cluster is quiescent once the store has had no write for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of samples of each route that reads every job.
const FULL_SCAN_SAMPLES: usize = 100;
const IDLE_PERIOD: Duration = Duration::from_secs(30);
/// The longest wait for the jobs to start, and for the cluster to become quiescent.
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) async fn measure() -> Result<()> {
    let (replicas, dispatchers, nodes) = (3, 2, 1);
    let setup = JobCluster::start(replicas, dispatchers, nodes, |o| {
        o.unsecured("the figures are of the loopback default").set("node.slots", RUNNING_JOBS.to_string())
    });
    let (rest, jar) = (setup.cluster.rest(0), setup.upload().await);
    submit_sleepers(&rest, &jar, 0..RUNS).await?;
    wait_until_running(&setup.cluster.endpoints, RUNNING_JOBS).await?;
    wait_until_quiescent(&setup.cluster.endpoints).await?;
    println!("GET /run-async?limit=100   {}", page_latencies(&rest).await?.summary());
    println!("    wanted p99 under 50 ms");
    let status_path = |n: usize| format!("/run-async/sleeps-{}", n * PRIME_STRIDE % RUNS);
    println!("GET /run-async/TRIGGER     {}", sample(&rest, status_path, SAMPLES).await.summary());
    println!("    wanted p99 under 10 ms");
    print_idle_usage(&setup.cluster.pids).await;
    for path in ["/overview", "/nodes", "/jobs/overview"] {
        println!("GET {path:<23}{}", sample(&rest, |_| path.to_owned(), FULL_SCAN_SAMPLES).await.summary());
    }
    Ok(())
}

pub(crate) async fn submit_sleepers(rest: &Rest, jar: &str, numbers: std::ops::Range<usize>) -> Result<()> {
    let started = Instant::now();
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
    while let Some(joined) = clients.join_next().await {
        joined??;
    }
    println!("{count} runs submitted in {:.1} s by {CLIENTS} clients", started.elapsed().as_secs_f64());
    Ok(())
}

/// Waits until `jobs` jobs are running. It reads the store directly, so that it adds no load to a measured dispatcher.
pub(crate) async fn wait_until_running(endpoints: &[String], jobs: usize) -> Result<()> {
    let kv = EtcdKv::connect(endpoints, EtcdOptions::default())?;
    let started = Instant::now();
    eventually_async(TIMEOUT, "the jobs run", || async {
        let view = View::load(&kv, Scope::jobs()).await.map_err(|e| e.to_string())?;
        let all = view.all::<JobKey>().map_err(|e| e.to_string())?;
        let running = all.iter().filter(|(_, job)| job.state == JobState::Running).count();
        if running >= jobs { Ok(()) } else { Err(format!("{running} run")) }
    })
    .await;
    println!("{jobs} of them run {:.1} s later", started.elapsed().as_secs_f64());
    Ok(())
}

/// Waits until the writes stop. After the submissions, the scheduler still records why each queued job waits.
pub(crate) async fn wait_until_quiescent(endpoints: &[String]) -> Result<()> {
    let kv = EtcdKv::connect(endpoints, EtcdOptions::default())?;
    let started = Instant::now();
    let (mut last_revision, mut last_write) = (0, Instant::now());
    while last_write.elapsed() < QUIET_PERIOD {
        ensure!(started.elapsed() < TIMEOUT, "the writes to the store do not stop");
        let revision = kv.range(RangeRequest::get("costs/none")).await?.revision; // Any key will do.
        if revision != last_revision {
            (last_revision, last_write) = (revision, Instant::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let seconds = (started.elapsed() - last_write.elapsed()).as_secs_f64();
    println!("nothing is written any more {seconds:.1} s later");
    Ok(())
}

/// Pages through all runs three times, and returns the latency of each page.
async fn page_latencies(rest: &Rest) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    for _ in 0..3 {
        let mut path = "/run-async?limit=100".to_owned();
        let mut seen = 0;
        loop {
            let started = Instant::now();
            let (run_count, next) = rest.page(&path).await?;
            latencies.push(started.elapsed());
            seen += run_count;
            match next {
                Some(next) => path = next,
                None => break,
            }
        }
        ensure!(seen == RUNS, "{seen} runs in the pages");
    }
    Ok(latencies)
}

async fn sample(rest: &Rest, path: impl Fn(usize) -> String, count: usize) -> Latencies {
    let mut latencies = Latencies::default();
    for number in 0..count {
        let path = path(number);
        let started = Instant::now();
        rest.get_ok(&path).await;
        latencies.push(started.elapsed());
    }
    latencies
}

pub(crate) async fn print_idle_usage(pids: &BTreeMap<String, u32>) {
    let before: Vec<Duration> = pids.values().map(|pid| cpu(*pid)).collect();
    tokio::time::sleep(IDLE_PERIOD).await;
    for ((name, pid), before) in pids.iter().zip(before) {
        let cpu_time = cpu(*pid).saturating_sub(before);
        let percent = 100.0 * cpu_time.as_secs_f64() / IDLE_PERIOD.as_secs_f64();
        let (cpu_ms, seconds, mib) = (ms(cpu_time), IDLE_PERIOD.as_secs(), rss_mib(*pid));
        println!("idle {name:<13} {percent:>5.2} % CPU ({cpu_ms} in {seconds} s), {mib:>6.1} MiB");
    }
}
