//! Builds the shipped binaries, `metastored` and `metactl`. Each build function returns the directory of its binaries.

use std::path::PathBuf;

use crate::tools;

/// The shipped packages. Each has one binary of the same name.
pub(crate) const BINARIES: [&str; 2] = ["metastored", "metactl"];

pub(crate) fn build_release() -> anyhow::Result<PathBuf> {
    tools::run(tools::cargo(&["build", "--release"]).args(packages()))?;
    Ok(tools::target().join("release"))
}

/// Builds programs of the package `bench`, with the same compiled libraries as the release build.
pub(crate) fn build_benchmarks(programs: &[&str]) -> anyhow::Result<PathBuf> {
    let mut build = tools::cargo(&["build", "--release", "--package", "bench"]);
    // Without the shipped binaries, cargo resolves other features and LTO settings, and compiles most libraries again.
    build.args(packages()).args(BINARIES.iter().chain(programs).flat_map(|name| ["--bin", name]));
    tools::run(&mut build)?;
    Ok(tools::target().join("release"))
}

/// Returns the directory that `METASTORE_BIN` names, or else makes a release build.
pub(crate) fn prebuilt_or_release() -> anyhow::Result<PathBuf> {
    prebuilt()?.map_or_else(build_release, Ok)
}

/// Returns the directory that `METASTORE_BIN` names, or else makes a debug build.
pub(crate) fn prebuilt_or_debug() -> anyhow::Result<PathBuf> {
    prebuilt()?.map_or_else(build_debug, Ok)
}

pub(crate) fn prebuilt() -> anyhow::Result<Option<PathBuf>> {
    Ok(std::env::var_os("METASTORE_BIN").map(std::path::absolute).transpose()?)
}

/// Builds the binaries as the tests and the demo do, with these environment variables.
pub(crate) fn build_for_tests(variables: &[(&str, &str)]) -> anyhow::Result<PathBuf> {
    // The workspace has no examples. `--examples` makes cargo resolve features as `cargo test` does.
    let mut build = tools::cargo(&["build", "--examples"]);
    build.args(BINARIES.into_iter().flat_map(|name| ["--bin", name]));
    tools::run(build.envs(variables.iter().copied()))?;
    Ok(tools::target().join("debug"))
}

/// Makes a debug build with light optimization.
fn build_debug() -> anyhow::Result<PathBuf> {
    tools::run(tools::cargo(&["build"]).args(packages()).envs(tools::OPTIMIZED))?;
    Ok(tools::target().join("debug"))
}

/// Cargo's arguments that select the shipped packages. `--bin` alone would unify features with every default member.
pub(crate) fn packages() -> impl Iterator<Item = &'static str> {
    BINARIES.into_iter().flat_map(|name| ["--package", name])
}
