//! Names the releases that tests and benchmarks run, and builds each in its own git worktree.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::{shipped, tools};

/// A released version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Release {
    pub commit: &'static str,
    pub version: &'static str,
}

/// The only release that can run beside this version, so every test of mixed versions starts from it.
pub(crate) const LATEST: &Release =
    &Release { commit: "16538ec63496b85c698fe4c9c47fca8a6b96a14e", version: "0.7.0" };
/// Has fencing bugs, which the checker of `conformance fencing` must find.
const FENCING_CONTROL: &Release =
    &Release { commit: "58bc8d12fa40d50f3d828ec9d5527eb55f2c4da0", version: "0.2.0" };
const ALL: [&Release; 2] = [FENCING_CONTROL, LATEST];

/// Git abbreviates a commit to at least this many digits.
const SHORT_LEN: usize = 7;

pub(crate) fn short(commit: &str) -> &str {
    &commit[..SHORT_LEN]
}

impl Release {
    /// Finds a release by its commit, which may be abbreviated.
    pub(crate) fn parse(commit: &str) -> Result<&'static Self, String> {
        let is_match = |release: &&Self| commit.len() >= SHORT_LEN && release.commit.starts_with(commit);
        ALL.into_iter().find(is_match).ok_or_else(|| {
            let known = ALL.map(|release| short(release.commit));
            format!("expected the commit of a release: {}", known.join(", "))
        })
    }

    /// Fails if a binary in `dir` is missing, or was built from other code.
    pub(crate) fn check_binaries(&self, dir: &Path) -> anyhow::Result<()> {
        for binary in shipped::BINARIES.map(|name| dir.join(name)) {
            let printed = tools::output(Command::new(&binary).arg("--version"))?;
            let version = printed.split_whitespace().nth(1).context("a binary has printed no version")?;
            ensure!(
                self.matches_version(version),
                "{} has version {version}, so it is not a build of {}",
                binary.display(),
                short(self.commit)
            );
        }
        Ok(())
    }

    /// Whether `version`, as `VERSION` or `VERSION+COMMIT`, is a build of this release. A different commit matches only if it
    /// has the same code. A build outside a repository prints no commit.
    fn matches_version(&self, version: &str) -> bool {
        let (version, commit) = version.split_once('+').unwrap_or((version, ""));
        let diff_args = ["diff", "--quiet", self.commit, commit, "--", "crates", "Cargo.toml", "Cargo.lock"];
        let has_same_code = || tools::output(&mut tools::program("git", &diff_args)).is_ok();
        version == self.version && (self.commit.starts_with(commit) || has_same_code())
    }
}

/// Builds the binaries of the source that [`check_out`] put into `dir`, and returns their directory.
pub(crate) fn build(dir: &Path, optimized: bool) -> anyhow::Result<PathBuf> {
    let mut build = tools::cargo(&["build", "--quiet", "--locked"]);
    build.args(crate::shipped::packages()).args(optimized.then_some("--release"));
    build.envs(tools::OPTIMIZED);
    tools::run(build.arg("--target-dir").arg(dir.join("target")).current_dir(dir.join("source")))?;
    Ok(dir.join("target").join(if optimized { "release" } else { "debug" }))
}

/// Checks out a commit into `dir/source`, or returns what is missing for that.
pub(crate) fn check_out(dir: &Path, commit: &str) -> Result<(), String> {
    if !tools::on_path("git") {
        return Err("no git, which is needed to check out the older version".into());
    }
    let git = |args: &[&str]| tools::output(&mut tools::program("git", args));
    if git(&["cat-file", "-e", &format!("{commit}^{{commit}}")]).is_err() {
        return Err(format!("commit {commit} is not in this clone: run git fetch --unshallow"));
    }
    let source = dir.join("source");
    let path = source.to_string_lossy();
    let to_reason = |error: anyhow::Error| format!("no worktree of {commit}: {error:#}");
    if source.join("Cargo.toml").exists() {
        return git(&["-C", &path, "checkout", "--quiet", "--detach", commit]).map(drop).map_err(to_reason);
    }
    // A worktree that was deleted without git may still be registered.
    git(&["worktree", "prune"]).map_err(to_reason)?;
    git(&["worktree", "add", "--quiet", "--detach", &path, commit]).map(drop).map_err(to_reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_found_by_its_abbreviated_commit() {
        assert_eq!(Release::parse("58bc8d1"), Ok(FENCING_CONTROL));
        assert_eq!(Release::parse(LATEST.commit), Ok(LATEST));
        for commit in ["", "58", "58bc8d2", "HEAD"] {
            assert!(Release::parse(commit).unwrap_err().contains("58bc8d1"), "{commit}");
        }
    }

    #[test]
    fn a_build_matches_a_release_only_with_its_version_and_its_code() {
        let release = Release::parse("58bc8d1").unwrap();
        assert!(release.matches_version("0.2.0+58bc8d12") && release.matches_version("0.2.0"));
        assert!(!release.matches_version("0.2.0+d537caa9") && !release.matches_version("0.1.0"));
    }
}
