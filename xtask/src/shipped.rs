//! Builds the binaries that ship.

use std::path::PathBuf;

use crate::tools;

/// The shipped packages. Each has one binary of the same name.
pub const BINARIES: [&str; 2] = ["metastored", "metactl"];

/// Builds them optimized and returns their directory.
pub fn build_release() -> anyhow::Result<PathBuf> {
    tools::run(tools::cargo(&["build", "--release"]).args(packages()))?;
    Ok(tools::target().join("release"))
}

/// Builds programs of the package `bench` from the same libraries, and returns their directory.
pub fn build_benchmarks(programs: &[&str]) -> anyhow::Result<PathBuf> {
    let mut build = tools::cargo(&["build", "--release", "--package", "bench"]);
    // Without the shipped binaries, cargo resolves other features and LTO settings, and compiles most libraries again.
    build.args(packages()).args(BINARIES.iter().chain(programs).flat_map(|name| ["--bin", name]));
    tools::run(&mut build)?;
    Ok(tools::target().join("release"))
}

/// Returns the directory that `METASTORE_BIN` names, or else builds them optimized.
pub fn prebuilt_or_release() -> anyhow::Result<PathBuf> {
    prebuilt()?.map_or_else(build_release, Ok)
}

/// Returns the directory that `METASTORE_BIN` names, or else makes a debug build.
pub fn prebuilt_or_debug() -> anyhow::Result<PathBuf> {
    prebuilt()?.map_or_else(build_debug, Ok)
}

/// Returns the directory that `METASTORE_BIN` names, if it is set.
pub fn prebuilt() -> anyhow::Result<Option<PathBuf>> {
    Ok(std::env::var_os("METASTORE_BIN").map(std::path::absolute).transpose()?)
}

/// Builds them as the tests and the demo do, with these environment variables, and returns their directory.
pub fn build_for_tests(variables: &[(&str, &str)]) -> anyhow::Result<PathBuf> {
    // There are no examples. Selecting them resolves the features as `cargo test` does.
    let mut build = tools::cargo(&["build", "--examples"]);
    build.args(BINARIES.into_iter().flat_map(|name| ["--bin", name]));
    tools::run(build.envs(variables.iter().copied()))?;
    Ok(tools::target().join("debug"))
}

/// Builds them lightly optimized and returns their directory.
pub fn build_debug() -> anyhow::Result<PathBuf> {
    tools::run(tools::cargo(&["build"]).args(packages()).envs(tools::OPTIMIZED))?;
    Ok(tools::target().join("debug"))
}

/// Cargo's arguments that select them. `--bin` alone would unify features with every default member.
pub fn packages() -> impl Iterator<Item = &'static str> {
    BINARIES.into_iter().flat_map(|name| ["--package", name])
}
