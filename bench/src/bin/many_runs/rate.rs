//! Compares runs per second and CPU per run with the release, on a secured cluster with the same slots.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use raft_tests::figures::cpu;

use crate::load::Target;
use crate::report;

const WARM_UP: usize = 50;
const RUNS: usize = 500;
const ROLES: [&str; 3] = ["dispatcher", "jobmaster", "replica"];

struct Round {
    per_second: f64,
    /// CPU per run of all processes of each of [`ROLES`], in milliseconds.
    cpu_ms: [f64; 3],
}

/// Measures both builds in turn in each round, and reports the round with the median ratio.
pub async fn measure(released: &Path, bin: &Path, rounds: usize) -> Result<()> {
    let mut pairs = Vec::new();
    for _ in 0..rounds.max(1) {
        let pair = (round(released).await?, round(bin).await?);
        eprintln!("runs per second: release {:.0}, this build {:.0}", pair.0.per_second, pair.1.per_second);
        pairs.push(pair);
    }
    let ratio = |(old, new): &(Round, Round)| new.per_second / old.per_second;
    pairs.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
    let (old, new) = &pairs[pairs.len() / 2];
    report("runs per second, beside the release", old.per_second, new.per_second, "at least 1");
    for (index, role) in ROLES.iter().enumerate() {
        report(&format!("CPU per run of all {role}s, ms"), old.cpu_ms[index], new.cpu_ms[index], "");
    }
    Ok(())
}

async fn round(bin: &Path) -> Result<Round> {
    let target = Target::start_secured(bin).await?;
    target.run_all(0..WARM_UP).await?;
    let used =
        || ROLES.map(|role| target.pids(role).into_iter().map(|pid| cpu(pid).as_secs_f64()).sum::<f64>());
    let (before, started) = (used(), Instant::now());
    target.run_all(WARM_UP..WARM_UP + RUNS).await?;
    let (per_second, after) = (RUNS as f64 / started.elapsed().as_secs_f64(), used());
    Ok(Round {
        per_second,
        cpu_ms: std::array::from_fn(|role| (after[role] - before[role]) * 1e3 / RUNS as f64),
    })
}
