//! Compares the CPU and memory usage of a dispatcher that runs 500 jobs itself with one that leaves them to a separate
//! node (JobMaster).

use std::time::Duration;

use anyhow::Result;
use raft_tests::JobCluster;
use raft_tests::process_faults::children;

use crate::many::{print_idle_usage, submit_sleepers, wait_until_running};
use raft_tests::measurements::{cpu, pss_mib, rss_mib};

const JOBS: usize = 500;
const GUARD_SAMPLE_PERIOD: Duration = Duration::from_secs(10);

pub(crate) async fn measure() -> Result<()> {
    for (layout, jobmasters) in [("split off", 1), ("hosted inside", 0)] {
        // The process that runs the jobs needs one slot for each.
        let (key, slots) =
            (if jobmasters == 0 { "dispatcher.slots" } else { "node.slots" }, JOBS.to_string());
        let (replicas, dispatchers) = (3, 1);
        let setup = JobCluster::start(replicas, dispatchers, jobmasters, |options| {
            options.unsecured("measures the default on loopback, which has no TLS").set(key, slots)
        });
        let (rest, jar) = (setup.cluster.rest(0), setup.upload().await);
        let dispatcher = setup.cluster.pids["dispatcher-1"];
        let before = cpu(dispatcher);
        println!("JobMasters {layout}:");
        submit_sleepers(&rest, &jar, 0..JOBS).await?;
        wait_until_running(&setup.cluster.endpoints, JOBS).await?;
        let cpu_seconds = cpu(dispatcher).saturating_sub(before).as_secs_f64();
        println!("dispatcher: {cpu_seconds:.2} s CPU to start them, {:.1} MiB", rss_mib(dispatcher));
        let job_runner = if jobmasters == 0 { dispatcher } else { setup.cluster.pids["jobmaster-1"] };
        print_guard_usage(job_runner).await;
        print_idle_usage(&setup.cluster.pids).await;
    }
    Ok(())
}

/// Prints the total CPU and memory usage of the job guards: the children of `job_runner`, which each supervise one job.
async fn print_guard_usage(job_runner: u32) {
    let guards = children(job_runner);
    let total = || guards.iter().map(|pid| cpu(*pid)).sum::<Duration>();
    let before = total();
    tokio::time::sleep(GUARD_SAMPLE_PERIOD).await;
    let percent = 100.0 * total().saturating_sub(before).as_secs_f64() / GUARD_SAMPLE_PERIOD.as_secs_f64();
    let memory: f64 = guards.iter().map(|pid| pss_mib(*pid)).sum();
    println!("{} guards: {percent:.1} % CPU, {memory:.1} MiB (Pss)", guards.len());
}
