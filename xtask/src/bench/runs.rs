//! Implements `cargo xtask bench --runs`, which measures the job service (`bench/src/bin/many_runs`).

use crate::{npm, releases, shipped, tools};

/// Builds this version and the latest release, and prints the result table of `parts`, or of all.
pub fn run(rounds: usize, parts: &[String]) -> anyhow::Result<()> {
    npm::install()?;
    let dir = tools::target().join("bench/release");
    releases::check_out(&dir, releases::LATEST.commit).map_err(anyhow::Error::msg)?;
    let (released, built) = (releases::build(&dir, true)?, shipped::prebuilt_or_quick()?);
    let mut bench = tools::cargo(&[
        "run",
        "--quiet",
        "--profile",
        "quick",
        "--package",
        "bench",
        "--bin",
        "many_runs",
        "--",
    ]);
    bench.arg("--bin").arg(built).arg("--released").arg(released);
    tools::run(bench.args(["--rounds", &rounds.to_string()]).args(parts))
}
