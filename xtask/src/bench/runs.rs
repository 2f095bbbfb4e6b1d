//! Implements `cargo xtask bench --runs` and `--pairs`, which build and start the job service's benchmark (`bench/src/bin/many_runs`).

use std::path::Path;
use std::process::Command;

use crate::{npm, releases, shipped, tools};

/// `parts` selects the measurements; an empty list selects all except `width` and `pairs`.
pub(crate) fn run(rounds: usize, parts: &[String], baseline: Option<&Path>) -> anyhow::Result<()> {
    npm::install()?; // The part `console` drives a browser.
    tools::run(many_runs(rounds, baseline)?.args(parts))
}

/// `rows` selects rows of the table; an empty list selects all.
pub(crate) fn run_pairs(rounds: usize, rows: &[String], baseline: Option<&Path>) -> anyhow::Result<()> {
    let mut bench = many_runs(rounds, baseline)?;
    match tools::etcd(tools::ETCD) {
        Ok(dir) => {
            bench.arg("--etcd").arg(dir);
        }
        Err(reason) => eprintln!("{reason}"),
    }
    tools::run(bench.arg("pairs").args(rows.iter().flat_map(|row| ["--rows", row.as_str()])))
}

/// Returns the command that compares this version with the binaries in `baseline`, or else with a build of the latest release.
fn many_runs(rounds: usize, baseline: Option<&Path>) -> anyhow::Result<Command> {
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
    bench.arg("--bin").arg(bin_dir).arg("--baseline").arg(baseline_dir);
    bench.args(["--rounds", &rounds.to_string()]);
    Ok(bench)
}
