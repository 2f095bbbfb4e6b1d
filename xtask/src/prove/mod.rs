//! Implements `cargo xtask prove`, which drives the deterministic simulator. It first checks that each injected bug
//! (a *control*) is caught. It then runs many seeds without a bug, each in its own process, and prints the totals.

mod controls;
mod seed;
mod totals;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::Value;

use crate::tools;
use totals::Totals;

/// The number of violations that are printed per seed. The event log has the rest.
const MAX_PRINTED: usize = 5;
const MAX_CELL_CHARS: usize = 200;
const DEFAULT_SEEDS: u64 = 300;

/// The flags of `cargo xtask prove`.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(after_help = "Examples:\n  \
    cargo xtask prove                  every injected bug, then 300 seeds\n  \
    cargo xtask prove --seeds 5000     more seeds\n  \
    cargo xtask prove --seed 4711      replay one seed, with its events in target/prove/4711.log if it fails\n  \
    cargo xtask prove --controls       only the injected bugs")]
pub(crate) struct Prove {
    /// The number of seeds: 300 by default, or 1 with --seed.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// The first seed. Skips the injected bugs, unless --controls is set.
    #[arg(long)]
    seed: Option<u64>,
    /// Start no further seed after this time, which includes the build and the injected bugs. One seed always runs.
    #[arg(long)]
    minutes: Option<u64>,
    /// Only check that the injected bugs are caught.
    #[arg(long)]
    controls: bool,
    /// Only this injected bug.
    #[arg(long, value_name = "NAME", requires = "controls")]
    control: Option<String>,
    /// Builds the simulator with full optimization, which pays off for long runs.
    #[arg(long)]
    optimized: bool,
    /// The number of parallel simulations; one per core by default.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: Option<u64>,
}

impl Prove {
    fn range(&self) -> Range<u64> {
        match self.seed {
            Some(seed) => seed..seed.saturating_add(self.seeds.unwrap_or(1)),
            None => 1..self.seeds.unwrap_or(DEFAULT_SEEDS).saturating_add(1),
        }
    }

    fn jobs(&self) -> usize {
        let cores = || std::thread::available_parallelism().map_or(2, Into::into);
        self.jobs.map_or_else(cores, |jobs| jobs as usize)
    }
}

/// Runs the default set: every injected bug, and 300 seeds.
pub(crate) fn check() -> anyhow::Result<()> {
    run(&Prove::default())
}

pub(crate) fn run(prove: &Prove) -> anyhow::Result<()> {
    let invoked_at = Instant::now();
    let binary = if prove.optimized { build_optimized()? } else { build()? };
    let started = Instant::now();
    let mut summary = Vec::new();
    if prove.controls || prove.seed.is_none() {
        let first = prove.seed.unwrap_or(1);
        let caught = controls::run(&binary, first, prove.control.as_deref(), prove.jobs())?;
        summary.push(format!("injected bugs caught: {caught} of {caught}"));
    }
    if !prove.controls {
        let totals = run_seeds(prove, &binary, invoked_at)?;
        summary.push(format!("seeds that failed: 0 of {}", totals.seeds()));
    }
    println!("{}; {:.0} s", summary.join(", "), started.elapsed().as_secs_f64());
    Ok(())
}

/// Runs the seeds without an injected bug. The limit of `--minutes` counts from `invoked_at`.
fn run_seeds(prove: &Prove, binary: &Path, invoked_at: Instant) -> anyhow::Result<Totals> {
    let logs = tools::root().join("target/prove");
    std::fs::create_dir_all(&logs).with_context(|| format!("making {}", logs.display()))?;
    let seeds = SeedQueue::new(prove, invoked_at);
    let totals = Mutex::new(Totals::default());
    let started = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..prove.jobs() {
            scope.spawn(|| {
                while let Some(seed) = seeds.next() {
                    let report = run_seed(binary, &logs, seed);
                    let mut totals = totals.lock().expect("no worker panicked");
                    totals.add(seed, report);
                    totals.print_progress(started.elapsed());
                }
            });
        }
    });
    let totals = totals.into_inner().expect("no worker panicked");
    println!("{}", totals.render(started.elapsed()));
    totals.verdict()?;
    Ok(totals)
}

/// Hands out seeds to the workers until the range or the time is exhausted.
struct SeedQueue {
    next: AtomicU64,
    first: u64,
    end: u64,
    deadline: Option<Instant>,
}

impl SeedQueue {
    fn new(prove: &Prove, invoked_at: Instant) -> Self {
        let Range { start: first, end } = prove.range();
        let deadline = prove.minutes.map(|minutes| invoked_at + Duration::from_secs(60 * minutes));
        Self { next: AtomicU64::new(first), first, end, deadline }
    }

    fn next(&self) -> Option<u64> {
        let seed = self.next.fetch_add(1, Ordering::Relaxed);
        // The first seed always runs, so that a run cannot pass without checking anything.
        let in_time = seed == self.first || self.deadline.is_none_or(|deadline| Instant::now() < deadline);
        (seed < self.end && in_time).then_some(seed)
    }
}

/// Builds the simulator and returns its path. The build contains all injected bugs, which are off unless a run enables one.
fn build() -> anyhow::Result<PathBuf> {
    // `--examples` builds nothing. It makes cargo resolve features as for tests, so that tests reuse this build.
    tools::run(tools::cargo(&["build", "--bin", "prove", "--examples"]).envs(tools::OPTIMIZED))?;
    // Runs a copy, so that a concurrent build cannot replace the simulator in the middle of a run.
    let binary = tools::target().join("debug/prove-with-controls");
    let copy = binary.with_extension(std::process::id().to_string());
    std::fs::copy(tools::target().join("debug/prove"), &copy).context("copying the simulator")?;
    std::fs::rename(&copy, &binary).context("renaming the simulator")?;
    Ok(binary)
}

fn build_optimized() -> anyhow::Result<PathBuf> {
    let mut build = tools::cargo(&["build", "--quiet", "--profile", "sim", "--package", "raft-tests"]);
    tools::run(build.args(["--bin", "prove", "--features", "sim,positive-controls"]))?;
    Ok(tools::target().join("sim/prove"))
}

/// Runs a seed. A failed seed is replayed with its event log on, which also checks that it is deterministic.
fn run_seed(binary: &Path, logs: &Path, seed: u64) -> Result<Value, String> {
    let report = seed::run(binary, seed, None);
    let failed = report.as_ref().map_or(true, |report| !seed::violations(report).is_empty());
    if failed {
        let log = logs.join(format!("{seed}.log"));
        let replay = seed::run(binary, seed, Some(&log));
        eprintln!("\nseed {seed} failed; its events: {}", log.display());
        eprintln!("  again: cargo xtask prove --seed {seed}");
        match &report {
            Ok(report) => {
                let violations = seed::violations(report);
                violations.iter().take(MAX_PRINTED).for_each(|text| eprintln!("  {}", table_cell(text)));
            }
            Err(reason) => eprintln!("  {reason}"),
        }
        if seed::trace_hash(&replay) != seed::trace_hash(&report) {
            eprintln!("  the replay produced a different trace: the simulation is not deterministic");
        }
    }
    report
}

/// Truncates and escapes a violation for a cell of a Markdown table.
fn table_cell(text: &str) -> String {
    text.chars().take(MAX_CELL_CHARS).collect::<String>().replace(['|', '\n'], "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_runs_even_after_the_deadline() {
        let invoked_at = Instant::now();
        let seeds_run = |minutes, invoked_at| {
            let seeds = SeedQueue::new(&Prove { minutes, seeds: Some(3), ..Prove::default() }, invoked_at);
            std::iter::from_fn(|| seeds.next()).collect::<Vec<_>>()
        };
        assert_eq!(seeds_run(None, invoked_at), [1, 2, 3]);
        assert_eq!(seeds_run(Some(1), invoked_at), [1, 2, 3]);
        assert_eq!(seeds_run(Some(0), invoked_at), [1], "the build used up the time");
    }
}
