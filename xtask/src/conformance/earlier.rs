//! Checks out and builds the earlier version of Metastore that a suite of `cargo xtask conformance` upgrades from.

use std::path::PathBuf;

use clap::Args;

use super::output_dir;
use crate::releases::{self, Release};

/// Selects the earlier release.
#[derive(Debug, Args)]
pub(super) struct EarlierFlags {
    /// The earlier release for `upgrade`, `operations` and `submissions` [default: the latest]. `mixed` then upgrades from this
    /// release only. `fencing` runs on it, and expects its checker to find two copies of a job. With this flag or the next,
    /// `flink-clocks` runs one dispatcher of the release.
    #[arg(long, value_name = "COMMIT", value_parser = Release::parse, conflicts_with = "short")]
    from: Option<&'static Release>,
    /// Use the earlier release's metastored and metactl from this directory instead of building them.
    #[arg(long, value_name = "DIR", conflicts_with = "short")]
    from_binaries: Option<PathBuf>,
}

pub(super) struct Earlier {
    pub source: PathBuf,
    pub binaries: PathBuf,
}

/// The earlier version, or the reason to skip the test.
pub(super) type EarlierOrSkip = Result<Earlier, String>;

impl EarlierFlags {
    pub fn release(&self) -> &'static Release {
        self.from.unwrap_or(releases::LATEST)
    }

    pub fn is_set(&self) -> bool {
        self.from.is_some() || self.from_binaries.is_some()
    }

    /// Checks out the release, and builds it unless `--from-binaries` is given.
    pub fn prepare(&self) -> anyhow::Result<EarlierOrSkip> {
        let release = self.release();
        let Some(binaries) = &self.from_binaries else { return build(release.commit) };
        let (binaries, dir) = (std::path::absolute(binaries)?, directory(release.commit));
        release.check_binaries(&binaries)?;
        Ok(releases::check_out(&dir, release.commit)
            .map(|()| Earlier { source: dir.join("source"), binaries }))
    }
}

/// Checks out a commit, and makes a debug build of it.
pub(super) fn build(commit: &str) -> anyhow::Result<EarlierOrSkip> {
    let dir = directory(commit);
    if let Err(skip_reason) = releases::check_out(&dir, commit) {
        return Ok(Err(skip_reason));
    }
    Ok(Ok(Earlier { source: dir.join("source"), binaries: releases::build(&dir, false)? }))
}

/// Returns the directory of a commit's worktree and build, which all conformance suites share.
fn directory(commit: &str) -> PathBuf {
    output_dir().join("releases").join(releases::short(commit))
}
