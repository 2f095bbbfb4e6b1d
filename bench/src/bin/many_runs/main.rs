//! Measures how the cost of job runs grows with their number and with the cluster. `cargo xtask bench --runs` builds and runs it.
//!
//! Except in the comparison with Nomad, jobs are `/bin/true`, so the figures are those of the job service and not of a JVM.

mod aged;
mod clients;
mod console;
mod history;
mod load;
mod nomad;
mod placement;
mod rate;
mod schedules;
mod submissions;
mod traffic;
mod width;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Parser, ValueEnum};

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    /// Submissions and status queries per second, compared with the latest release and Nomad. It needs a Linux network namespace.
    Submissions,
    /// Runs per second, compared with the latest release.
    Rate,
    /// Memory and latency with 2,000 and with many finished runs.
    History,
    /// The store's traffic to one node, with 10 and with 200 nodes.
    Traffic,
    /// Many real nodes with sleeping jobs, under faults. It runs only if it is named.
    Width,
    /// The time to place one run, with 10 nodes and with 1,000.
    Placement,
    /// The cost of 10,000 idle schedules, and the rate at which 1,000 are admitted.
    Schedules,
    /// Short JVM jobs per second, compared with Nomad and xargs. It needs `java` and a Linux network namespace.
    Nomad,
    /// The console's pages in a small and in a large cluster. It needs Node.js and Chromium.
    Console,
    /// An upgrade, restarts, a backup, `doctor` and the console, on a new cluster and on one with many finished runs.
    Aged,
}

#[derive(Debug, Parser)]
struct Args {
    /// The directory with the `metastored` and `metactl` to measure.
    #[arg(long)]
    bin: PathBuf,
    /// The directory with the binaries of the latest release.
    #[arg(long)]
    released: PathBuf,
    /// Repetitions of the parts submissions, rate, schedules, nomad and aged.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The number of finished runs in the large clusters of the parts history, console and aged.
    #[arg(long, default_value_t = 200_000)]
    finished: usize,
    /// The number of nodes in the part width. Two cores suffice for the default.
    #[arg(long, default_value_t = 200)]
    nodes: usize,
    /// What to measure.
    #[arg(value_enum, default_values = [
        "submissions", "rate", "history", "traffic", "placement", "schedules", "nomad", "console", "aged",
    ])]
    parts: Vec<Part>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    println!("| figure | baseline | measured | ratio | target |\n|---|---|---|---|---|");
    // Reruns this program for one part in its own network namespace, where that part is then measured.
    let isolate = |part| nomad::isolate(part, &args.released, &args.bin, args.rounds);
    for part in &args.parts {
        match part {
            Part::Submissions if !nomad::is_isolated() => isolate("submissions").await?,
            Part::Nomad if !nomad::is_isolated() => isolate("nomad").await?,
            Part::Submissions => submissions::measure(&args.released, &args.bin, args.rounds).await?,
            Part::Rate => rate::measure(&args.released, &args.bin, args.rounds).await?,
            Part::History => history::measure(&args.bin, args.finished).await?,
            Part::Console => console::measure(&args.bin, args.finished).await?,
            Part::Aged => aged::measure(&args.released, &args.bin, args.finished, args.rounds).await?,
            Part::Placement => placement::measure()?,
            Part::Schedules => schedules::measure(&args.bin, args.rounds).await?,
            Part::Nomad => nomad::measure(&args.bin, args.rounds).await?,
            Part::Width => width::measure(&args.bin, args.nodes).await?,
            Part::Traffic => traffic::measure(&args.bin).await?,
        }
    }
    Ok(())
}

fn report(label: &str, baseline: f64, measured: f64, target: &str) {
    println!("| {label} | {baseline:.1} | {measured:.1} | {:.2} | {target} |", measured / baseline);
}

/// Reports the round with the median ratio. A round is one repetition, and gives `(baseline, measured)`.
fn report_median(label: &str, mut rounds: Vec<(f64, f64)>, target: &str) {
    eprintln!("{label}: {rounds:.0?}");
    rounds.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    if let Some((baseline, measured)) = rounds.get(rounds.len() / 2) {
        report(label, *baseline, *measured, target);
    }
}
