//! Implements `cargo xtask real-time`, which runs the tests that start real servers and wait on the real clock.
//!
//! These are the integration tests that have `test = false` in their `Cargo.toml`, so that plain `cargo test` leaves them
//! out. `.config/nextest.toml` has their time limits and their concurrency.

use anyhow::ensure;
use cargo_metadata::MetadataCommand;

use crate::{shipped, tools};

/// `arguments` go to `cargo nextest run`, and `variables` into the tests' environment.
pub(crate) fn run(arguments: &[String], variables: &[(&str, &str)]) -> anyhow::Result<()> {
    ensure!(
        tools::output(&mut tools::cargo(&["nextest", "--version"])).is_ok(),
        "cargo-nextest is needed: run cargo install --locked cargo-nextest, or install conda-forge's package"
    );
    let mut nextest = tools::cargo(&["nextest", "run"]);
    nextest.envs(tools::OPTIMIZED).envs(variables.iter().copied());
    if !arguments.iter().any(|argument| argument == "--test" || argument.starts_with("--test=")) {
        nextest.args(test_binaries()?.iter().flat_map(|name| ["--test", name]));
    }
    // Build the servers once, and pass their directory in METASTORE_BIN. Otherwise each test would call cargo itself.
    let servers = shipped::build_for_tests(&tools::OPTIMIZED)?;
    tools::run(nextest.env("METASTORE_BIN", servers).args(arguments))
}

fn test_binaries() -> anyhow::Result<Vec<String>> {
    let metadata = MetadataCommand::new().manifest_path(tools::root().join("Cargo.toml")).no_deps().exec()?;
    let targets = metadata.packages.into_iter().flat_map(|package| package.targets);
    Ok(targets.filter(|target| target.is_test() && !target.test).map(|target| target.name).collect())
}
