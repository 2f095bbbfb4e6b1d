//! Compares the resource usage of a dispatcher that hosts its JobMasters with one whose JobMasters run in a separate process.

use std::time::Duration;

use anyhow::Result;
use raft_tests::JobCluster;
use raft_tests::strike::children;

use crate::many::{idle, running, submit_sleepers};
use raft_tests::figures::{cpu, pss_mib, rss_mib};

const JOBS: usize = 500;

/// Prints the dispatcher's CPU and memory usage for 500 jobs, in both layouts.
pub async fn measure() -> Result<()> {
    for (layout, jobmasters) in [("split off", 1), ("hosted inside", 0)] {
        let (key, slots) =
            (if jobmasters == 0 { "dispatcher.slots" } else { "node.slots" }, JOBS.to_string());
        let world = JobCluster::start(3, 1, jobmasters, |o| {
            o.unsecured("the figures are of the loopback default").set(key, slots)
        });
        let (rest, jar) = (world.cluster.rest(0), world.upload().await);
        let dispatcher = world.cluster.pids["dispatcher-1"];
        let before = cpu(dispatcher);
        println!("JobMasters {layout}:");
        submit_sleepers(&rest, &jar, 0..JOBS).await?;
        running(&world.cluster.endpoints, JOBS).await?;
        let took = cpu(dispatcher).saturating_sub(before);
        println!("dispatcher: {:.2} s CPU to start them, {:.1} MiB", took.as_secs_f64(), rss_mib(dispatcher));
        let host = if jobmasters == 0 { dispatcher } else { world.cluster.pids["jobmaster-1"] };
        guards(host).await;
        idle(&world.cluster.pids).await;
    }
    Ok(())
}

/// Prints the total CPU and memory usage of the job guards of `host`.
async fn guards(host: u32) {
    let guards = children(host);
    let total = || guards.iter().map(|pid| cpu(*pid)).sum::<Duration>();
    let before = total();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let took = total().saturating_sub(before).as_secs_f64();
    let memory: f64 = guards.iter().map(|pid| pss_mib(*pid)).sum();
    println!("{} guards: {:.1} % CPU, {memory:.1} MiB (Pss)", guards.len(), took * 10.0);
}
