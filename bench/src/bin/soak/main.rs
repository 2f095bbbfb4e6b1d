//! Looks for resource leaks: runs three replicas under a steady load, and samples each process every ten seconds.
//!
//!     soak [--minutes 60] [--rate 300] [--out target/soak]
//!
//! Writes `samples.csv` and `soak.svg`, and prints each metric's slope over the last three quarters of the run, in percent of its
//! mean per hour. A run of 30 minutes or more fails if a slope exceeds 2%. Run with `cargo run --release -p bench --bin soak`.

mod load;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use raft_tests::graph;
use raft_tests::soak::{self, Samples};
use testkit::{Cluster, ClusterOptions};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The slopes of a shorter run are too noisy to check.
const MIN_CHECKED_MINUTES: u64 = 30;

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { minutes, rate, out } = arguments()?;
    std::fs::create_dir_all(&out).with_context(|| format!("making {}", out.display()))?;
    // With the default retention of one hour, the history would grow for the whole run. The small log threshold causes about one
    // checkpoint per minute.
    let options = ClusterOptions::new(3, 0, 0)
        .unsecured("the figures are of the loopback default")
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
    let summary = load.stop().await;
    std::fs::write(out.join("soak.svg"), graph::draw(&samples.panels(), 1))?;
    let rising = soak::find_leaks(&samples.by_process);
    println!("samples and graph: {}", out.display());
    println!("{}", summary?);
    if minutes < MIN_CHECKED_MINUTES {
        println!("slopes not checked: {minutes} minutes are too short");
        return Ok(());
    }
    ensure!(rising.is_empty(), "these metrics grow: {}", rising.join(", "));
    Ok(())
}

struct Arguments {
    minutes: u64,
    rate: u32,
    out: PathBuf,
}

fn arguments() -> Result<Arguments> {
    let out = testkit::binaries::root().join("target/soak");
    let mut arguments = Arguments { minutes: 60, rate: load::DEFAULT_RATE, out };
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        let value = args.next().with_context(|| format!("{flag} needs a value"))?;
        match flag.as_str() {
            "--minutes" => arguments.minutes = value.parse().with_context(|| format!("--minutes {value}"))?,
            "--rate" => arguments.rate = value.parse().with_context(|| format!("--rate {value}"))?,
            "--out" => arguments.out = value.into(),
            _ => bail!("{flag} is unknown; there are --minutes N, --rate OPERATIONS and --out DIR"),
        }
    }
    ensure!(arguments.rate > 0, "--rate must be positive");
    Ok(arguments)
}
