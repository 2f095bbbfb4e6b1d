//! Compares this build with the latest release: completed runs (job submissions) per second, and CPU time per run. Each
//! build runs jobs that do nothing, on a secured cluster of the same size.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use raft_tests::measurements::cpu;

use crate::load::Target;
use crate::report;

const WARM_UP_RUNS: usize = 50;
const RUNS: usize = 500;
const ROLES: [&str; 3] = ["dispatcher", "jobmaster", "replica"];

struct Measurement {
    runs_per_second: f64,
    /// CPU per run of all processes of each of [`ROLES`], in milliseconds.
    cpu_ms: [f64; 3],
}

/// Measures the binaries in `released` and in `bin` (this build) once per round. Reports the round with the median ratio.
pub(crate) async fn measure(released: &Path, bin: &Path, rounds: usize) -> Result<()> {
    let mut pairs = Vec::new();
    for _ in 0..rounds.max(1) {
        let (old, new) = (measure_build(released).await?, measure_build(bin).await?);
        let (old_rate, new_rate) = (old.runs_per_second, new.runs_per_second);
        eprintln!("runs per second: release {old_rate:.0}, this build {new_rate:.0}");
        pairs.push((old, new));
    }
    let ratio = |(old, new): &(Measurement, Measurement)| new.runs_per_second / old.runs_per_second;
    pairs.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
    let (old, new) = &pairs[pairs.len() / 2];
    let label = "runs per second, compared with the latest release";
    report(label, old.runs_per_second, new.runs_per_second, "at least 1"); // The target for new / old.
    for (index, role) in ROLES.iter().enumerate() {
        report(&format!("CPU per run of all {role}s, ms"), old.cpu_ms[index], new.cpu_ms[index], "");
    }
    Ok(())
}

async fn measure_build(bin: &Path) -> Result<Measurement> {
    let target = Target::start_secured(bin).await?;
    target.run_all(0..WARM_UP_RUNS).await?;
    let cpu_seconds =
        || ROLES.map(|role| target.pids(role).into_iter().map(|pid| cpu(pid).as_secs_f64()).sum::<f64>());
    let (before, started) = (cpu_seconds(), Instant::now());
    target.run_all(WARM_UP_RUNS..WARM_UP_RUNS + RUNS).await?;
    let (runs_per_second, after) = (RUNS as f64 / started.elapsed().as_secs_f64(), cpu_seconds());
    let cpu_ms = std::array::from_fn(|role| (after[role] - before[role]) * 1e3 / RUNS as f64);
    Ok(Measurement { runs_per_second, cpu_ms })
}
