//! Builds earlier versions from the repository's history, each in a worktree of its own.

use std::path::{Path, PathBuf};

use crate::tools;

/// The commit of the first release.
pub const FIRST: &str = "9d2e4f7bda43ecd7c965da79a520eab6f80984ad";
/// The commit of the latest release.
pub const LATEST: &str = "d537caa93bfb20c34f4f089cbb1dbea83d607692";

/// Builds the binaries of the source that [`check_out`] put into `dir`, and returns their directory.
pub fn build(dir: &Path, optimized: bool) -> anyhow::Result<PathBuf> {
    let mut build = tools::cargo(&["build", "--quiet", "--locked"]);
    build.args(crate::shipped::packages()).args(optimized.then_some("--release"));
    // As in the profile `quick`, which a release does not have.
    build.env("CARGO_PROFILE_RELEASE_LTO", "off").env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16");
    tools::run(build.arg("--target-dir").arg(dir.join("target")).current_dir(dir.join("source")))?;
    Ok(dir.join("target").join(if optimized { "release" } else { "debug" }))
}

/// Checks out a commit into `dir/source`, or returns what is missing for that.
pub fn check_out(dir: &Path, commit: &str) -> Result<(), String> {
    if !tools::has("git") {
        return Err("no git, which is needed to check out the older version".into());
    }
    let git = |args: &[&str]| tools::output(&mut tools::program("git", args));
    if git(&["cat-file", "-e", &format!("{commit}^{{commit}}")]).is_err() {
        return Err(format!("commit {commit} is not in this clone: run git fetch --unshallow"));
    }
    let source = dir.join("source");
    let path = source.to_string_lossy();
    let failed = |error: anyhow::Error| format!("no worktree of {commit}: {error:#}");
    if source.join("Cargo.toml").exists() {
        return git(&["-C", &path, "checkout", "--quiet", "--detach", commit]).map(drop).map_err(failed);
    }
    // A worktree that was deleted without git may still be registered.
    git(&["worktree", "prune"]).map_err(failed)?;
    git(&["worktree", "add", "--quiet", "--detach", &path, commit]).map(drop).map_err(failed)
}
