//! Implements `cargo xtask real-time`, which runs the second tier of tests: those with servers on the real clock.
//!
//! The tier consists of the integration tests that have `test = false` in their `Cargo.toml`, which plain `cargo test` leaves
//! out. So every integration test is in exactly one tier. `.config/nextest.toml` has the time limits and the concurrency.

use anyhow::ensure;
use cargo_metadata::MetadataCommand;

use crate::{shipped, tools};

/// Builds and runs the tier. `arguments` go to `cargo nextest run`, and `variables` to the tests.
pub fn run(arguments: &[String], variables: &[(&str, &str)]) -> anyhow::Result<()> {
    ensure!(
        tools::output(&mut tools::cargo(&["nextest", "--version"])).is_ok(),
        "cargo-nextest is needed: run cargo install --locked cargo-nextest, or install conda-forge's package"
    );
    let mut nextest = tools::cargo(&["nextest", "run"]);
    nextest.envs(tools::OPTIMIZED).envs(variables.iter().copied());
    if !arguments.iter().any(|argument| argument == "--test" || argument.starts_with("--test=")) {
        nextest.args(binaries()?.iter().flat_map(|name| ["--test", name]));
    }
    // Without METASTORE_BIN, the process of each test would call cargo.
    let servers = shipped::build_for_tests(&tools::OPTIMIZED)?;
    tools::run(nextest.env("METASTORE_BIN", servers).args(arguments))
}

/// Returns the names of the tier's test binaries.
fn binaries() -> anyhow::Result<Vec<String>> {
    let metadata = MetadataCommand::new().manifest_path(tools::root().join("Cargo.toml")).no_deps().exec()?;
    let targets = metadata.packages.into_iter().flat_map(|package| package.targets);
    Ok(targets.filter(|target| target.is_test() && !target.test).map(|target| target.name).collect())
}
