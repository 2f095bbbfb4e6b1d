//! Implements `cargo xtask bench --runs`, which builds and starts the job scheduler's benchmark (`bench/src/bin/many_runs`).

use std::path::Path;
use std::process::Command;

use crate::{npm, releases, shipped, tools};

/// Compares this version with the binaries in `baseline`, or else with a build of the latest release. `parts` selects the
/// measurements; an empty list selects all except `width`.
pub(crate) fn run(rounds: usize, parts: &[String], baseline: Option<&Path>) -> anyhow::Result<()> {
    npm::install()?; // The part `console` drives a browser.
    let baseline_dir = if let Some(baseline) = baseline {
        std::path::absolute(baseline)?
    } else {
        let dir = tools::target().join("bench/release");
        releases::check_out(&dir, releases::LATEST.commit).map_err(anyhow::Error::msg)?;
        releases::build(&dir, true)?
    };
    let bin_dir = shipped::prebuilt_or_release()?;
    let is_supplied_by_user = bin_dir != tools::target().join("release"); // Through `METASTORE_BIN`.
    let mut bench = if bin_dir.join("many_runs").exists() && is_supplied_by_user {
        Command::new(bin_dir.join("many_runs"))
    } else {
        Command::new(shipped::build_benchmarks(&["many_runs"])?.join("many_runs"))
    };
    bench.arg("--bin").arg(bin_dir).arg("--released").arg(baseline_dir);
    tools::run(bench.args(["--rounds", &rounds.to_string()]).args(parts))
}
