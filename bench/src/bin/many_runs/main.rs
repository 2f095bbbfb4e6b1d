//! Measures the job service. `cargo xtask bench --runs` runs the parts that show how its cost grows with the number of runs
//! and with the cluster. `cargo xtask bench --pairs` runs the part that compares each interface with a peer.
//!
//!     many_runs --bin DIR --baseline DIR --etcd DIR pairs [--rows status,jar]
//!
//! Unless a figure is about a JVM, jobs are `/bin/true`.

mod aged;
mod clients;
mod console;
mod history;
mod load;
mod nomad;
mod pairs;
mod placement;
mod schedules;
mod submissions;
mod traffic;
mod width;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Parser, ValueEnum};

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    /// The cost of each interface, compared with a peer. It runs only if it is named.
    Pairs,
    /// Submissions per second, compared with the latest release and Nomad. It needs a Linux network namespace.
    Submissions,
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
    /// The directory with the binaries of the latest release, or of another build to compare with.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// The directory with `etcd` and `etcdctl`, for the part pairs.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Only these comma-separated rows of the part pairs.
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<pairs::Rows>,
    /// Repetitions of the parts pairs, submissions, schedules, nomad and aged.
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
        "submissions", "history", "traffic", "placement", "schedules", "nomad", "console", "aged",
    ])]
    parts: Vec<Part>,
}

impl Args {
    fn baseline(&self) -> Result<&Path> {
        self.baseline.as_deref().context("this part needs --baseline")
    }

    fn starts_nomad(&self, part: Part) -> bool {
        match part {
            Part::Pairs => pairs::selected(&self.rows).contains(&pairs::Rows::Status),
            part => matches!(part, Part::Submissions | Part::Nomad),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut args = Args::parse();
    if args.parts.iter().any(|part| args.starts_nomad(*part)) {
        nomad::isolate()?;
    }
    // Servers and commands start in other directories.
    for dir in [Some(&mut args.bin), args.baseline.as_mut(), args.etcd.as_mut()].into_iter().flatten() {
        *dir = std::path::absolute(&*dir)?;
    }
    println!("| figure | measured | compared with | ratio | target |\n|---|---|---|---|---|");
    for part in &args.parts {
        match part {
            Part::Pairs => {
                let (baseline, etcd) = (args.baseline.as_deref(), args.etcd.as_deref());
                let inputs = pairs::Inputs { bin: &args.bin, baseline, etcd, rounds: args.rounds.max(1) };
                pairs::measure(&inputs, &args.rows).await?;
            }
            Part::Submissions => submissions::measure(args.baseline()?, &args.bin, args.rounds).await?,
            Part::History => history::measure(&args.bin, args.finished).await?,
            Part::Console => console::measure(&args.bin, args.finished).await?,
            Part::Aged => aged::measure(args.baseline()?, &args.bin, args.finished, args.rounds).await?,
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
    let ratio = measured / baseline;
    println!("| {label} | {} | {} | {ratio:.2} | {target} |", rounded(measured), rounded(baseline));
}

/// Formats a figure of 1 or more with at least three significant digits.
fn rounded(figure: f64) -> String {
    let decimals = [10.0, 100.0].into_iter().filter(|limit| figure < *limit).count();
    format!("{figure:.decimals$}")
}

/// Reports the round with the median ratio. A round is one repetition, and gives `(baseline, measured)`.
fn report_median(label: &str, mut rounds: Vec<(f64, f64)>, target: &str) {
    eprintln!("{label}: {rounds:.1?}");
    rounds.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    if let Some((baseline, measured)) = rounds.get(rounds.len() / 2) {
        report(label, *baseline, *measured, target);
    }
}
