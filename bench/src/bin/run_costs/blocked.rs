//! Measures the REST server's latency while the main() methods of Java jobs block, exit, throw and fork many processes.
//! All jobs run `Trial.java`, whose first argument selects the behaviour. A *trigger* is a run's idempotency key.

use std::time::Instant;

use anyhow::{Result, ensure};
use raft_tests::{job_of, job_reaches, run_request};
use serde_json::Value;
use testkit::{Cluster, ClusterOptions, Rest};

use crate::trial;
use raft_tests::measurements::{Latencies, ms};

const BLOCKED_JOBS: usize = 20;
const SAMPLES: usize = 1000;
/// The limit on a job's processes and threads. A blocked JVM has a few dozen.
const MAX_PROCESSES: usize = 200;

/// Prints the latency of `/overview` without and with the jobs. Fails unless the blocked jobs still run at the end.
pub(crate) async fn measure() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let jar = trial::build(scratch.path())?;
    let options = ClusterOptions::new(3, 2, 1) // Replicas, dispatchers, nodes.
        .unsecured("the figures are of the loopback default")
        .set("node.slots", "32");
    let cluster = Cluster::start(&options.set("engine.process.limits.processes", MAX_PROCESSES.to_string()));
    let rest = cluster.rest(0);
    let jar_id = rest.upload("trial.jar", std::fs::read(&jar)?).await;
    let idle = overview_latencies(&rest).await?;
    let mut blocked = Vec::new();
    for number in 0..BLOCKED_JOBS {
        blocked.push(submit(&rest, &jar_id, &format!("block-{number}"), &["block"]).await?);
    }
    // These two main() methods fail at once, so each run must report a failure cause instead of a job.
    for trigger in ["exit", "throw"] {
        post(&rest, &jar_id, trigger, &[trigger]).await?;
        let response = rest.get_ok(&format!("/run-async/{trigger}?wait=30s")).await;
        ensure!(response["operation"]["failure-cause"].is_object(), "{trigger}: {response}");
    }
    let forking_job = submit(&rest, &jar_id, "forks", &["fork", &(2 * MAX_PROCESSES).to_string()]).await?;
    job_reaches(&rest, &forking_job, "RUNNING").await;
    let loaded = overview_latencies(&rest).await?;
    for job in &blocked {
        job_reaches(&rest, job, "RUNNING").await;
    }
    println!("GET /overview, nothing running  {}", idle.summary());
    println!("GET /overview meanwhile         {}", loaded.summary());
    println!("p99 meanwhile: {}, wanted under 50 ms", ms(loaded.percentile(99)));
    Ok(())
}

async fn submit(rest: &Rest, jar: &str, trigger: &str, args: &[&str]) -> Result<String> {
    post(rest, jar, trigger, args).await?;
    Ok(job_of(rest, trigger).await)
}

async fn post(rest: &Rest, jar: &str, trigger: &str, args: &[&str]) -> Result<()> {
    let request = run_request(jar, trigger, trial::CLASS, args);
    let (status, body): (u16, Value) = rest.post("/run-async", &request).await?;
    ensure!(status == 200, "{trigger}: {status} {body}");
    Ok(())
}

async fn overview_latencies(rest: &Rest) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    for _ in 0..SAMPLES {
        let started = Instant::now();
        rest.get_ok("/overview").await;
        latencies.push(started.elapsed());
    }
    Ok(latencies)
}
