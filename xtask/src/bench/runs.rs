//! Implements `cargo xtask bench --runs`, which measures the job service (`bench/src/bin/many_runs`).

use std::path::Path;
use std::process::Command;

use crate::{npm, releases, shipped, tools};

/// Compares this version with the binaries in `baseline`, or else with a build of the latest release. `parts` selects the
/// measurements; an empty list selects all.
pub fn run(rounds: usize, parts: &[String], baseline: Option<&Path>) -> anyhow::Result<()> {
    npm::install()?;
    let released = if let Some(baseline) = baseline {
        std::path::absolute(baseline)?
    } else {
        let dir = tools::target().join("bench/release");
        releases::check_out(&dir, releases::LATEST.commit).map_err(anyhow::Error::msg)?;
        releases::build(&dir, true)?
    };
    let built = shipped::prebuilt_or_release()?;
    // Builds `many_runs`, unless `METASTORE_BIN` names a directory that already has it.
    let prebuilt = built.join("many_runs");
    let mut bench = if prebuilt.exists() && built != tools::target().join("release") {
        Command::new(prebuilt)
    } else {
        Command::new(shipped::build_benchmarks(&["many_runs"])?.join("many_runs"))
    };
    bench.arg("--bin").arg(built).arg("--released").arg(released);
    tools::run(bench.args(["--rounds", &rounds.to_string()]).args(parts))
}
