//! Builds the binaries that ship.

use std::path::PathBuf;

use crate::tools;

/// The shipped packages. Each has one binary of the same name.
pub const BINARIES: [&str; 2] = ["metastored", "metactl"];

/// Builds them optimized and returns their directory.
pub fn build_release() -> anyhow::Result<PathBuf> {
    build(&["--release"])?;
    Ok(tools::target().join("release"))
}

/// Returns the directory that `METASTORE_BIN` names, or else builds them optimized.
pub fn prebuilt_or_release() -> anyhow::Result<PathBuf> {
    match std::env::var_os("METASTORE_BIN") {
        Some(directory) => Ok(std::path::absolute(directory)?),
        None => build_release(),
    }
}

/// Like [`prebuilt_or_release`], without LTO, which takes much of the build's time and little of a job's.
pub fn prebuilt_or_quick() -> anyhow::Result<PathBuf> {
    match std::env::var_os("METASTORE_BIN") {
        Some(directory) => Ok(std::path::absolute(directory)?),
        None => build(&["--profile", "quick"]).map(|()| tools::target().join("quick")),
    }
}

/// Builds them unoptimized and returns their directory.
pub fn build_debug() -> anyhow::Result<PathBuf> {
    build(&[])?;
    Ok(tools::target().join("debug"))
}

/// Cargo's arguments that select them. `--bin` alone would unify features with every default member.
pub fn packages() -> impl Iterator<Item = &'static str> {
    BINARIES.into_iter().flat_map(|name| ["--package", name])
}

fn build(flags: &[&str]) -> anyhow::Result<()> {
    tools::run(tools::cargo(&["build", "--quiet"]).args(flags).args(packages()))
}
