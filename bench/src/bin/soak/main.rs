//! Looks for resource leaks. It runs three real replicas under a steady load, and samples the memory, disk usage, file
//! descriptors and threads of each replica every ten seconds. `--rate` is in operations per second.
//!
//!     cargo run --release -p bench --bin soak -- [--minutes 60] [--rate 300] [--out target/soak]
//!
//! It writes `samples.csv` and `soak.svg`, and prints how fast each metric grows. The first quarter of the run is a warm-up and
//! does not count. A run of 30 minutes or more fails if a metric's total over all replicas grows by more than 2% per hour.

mod load;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use raft_tests::graph;
use raft_tests::soak::{self, Samples};
use testkit::{Cluster, ClusterOptions};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// In a shorter run, the growth rates (slopes) are too noisy to check.
const MIN_CHECKED_MINUTES: u64 = 30;
const GRAPH_COLUMNS: usize = 1;

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { minutes, rate, out } = parse_arguments()?;
    std::fs::create_dir_all(&out).with_context(|| format!("failed to create {}", out.display()))?;
    // Compact the MVCC history every minute: with the default of one hour, the growing history would look like a leak.
    // A log of 4 MiB makes each replica write a checkpoint (Raft snapshot) about once a minute.
    let options = ClusterOptions::new(3, 0, 0) // Replicas only, without the job scheduler.
        .unsecured("measures the default setup on loopback, which has no TLS")
        .set("auto-compaction.periodic", "1m")
        .set("checkpoint.min-log-bytes", "4MiB");
    let cluster = Cluster::start(&options);
    let load = load::start(&cluster.endpoints, rate)?;
    let mut samples = Samples::new(&out.join("samples.csv"))?;
    let (started, duration) = (Instant::now(), Duration::from_secs(minutes * 60));
    let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
    while started.elapsed() < duration {
        ticks.tick().await;
        samples.sample(started.elapsed(), &cluster)?;
    }
    let load_summary = load.stop().await;
    std::fs::write(out.join("soak.svg"), graph::draw(&samples.panels(), GRAPH_COLUMNS))?;
    let growing_metrics = soak::find_leaks(&samples.by_process);
    println!("samples and graph: {}", out.display());
    println!("{}", load_summary?);
    if minutes < MIN_CHECKED_MINUTES {
        println!("slopes not checked: {minutes} minutes are too short");
        return Ok(());
    }
    ensure!(growing_metrics.is_empty(), "these metrics grow: {}", growing_metrics.join(", "));
    Ok(())
}

struct Arguments {
    minutes: u64,
    rate: u32,
    out: PathBuf,
}

fn parse_arguments() -> Result<Arguments> {
    let out = testkit::binaries::root().join("target/soak");
    let mut arguments = Arguments { minutes: 60, rate: load::DEFAULT_RATE, out };
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        let value = args.next().with_context(|| format!("{flag} needs a value"))?;
        match flag.as_str() {
            "--minutes" => arguments.minutes = value.parse().with_context(|| format!("--minutes {value}"))?,
            "--rate" => arguments.rate = value.parse().with_context(|| format!("--rate {value}"))?,
            "--out" => arguments.out = value.into(),
            _ => bail!("unknown flag {flag}; expected --minutes N, --rate OPERATIONS or --out DIR"),
        }
    }
    ensure!(arguments.rate > 0, "--rate must be positive");
    Ok(arguments)
}
