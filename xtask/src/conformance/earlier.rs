//! Checks out and builds the earlier version of Metastore that a suite of `cargo xtask conformance` upgrades from.

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;

use super::output_dir;
use crate::releases::{self, Release};

/// Selects the earlier release.
#[derive(Debug, Args)]
pub(super) struct EarlierFlags {
    /// The earlier release [default: the latest]. `fencing` runs on it, and expects its checker to find two copies of a job.
    /// The other parts take only the latest. With this flag or the next, `flink-clocks` runs one dispatcher of the release.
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
    fn release(&self) -> &'static Release {
        self.from.unwrap_or(releases::LATEST)
    }

    pub(crate) fn is_set(&self) -> bool {
        self.from.is_some() || self.from_binaries.is_some()
    }

    /// Prepares the latest release, for a test that runs it beside this version.
    pub(crate) fn prepare(&self) -> anyhow::Result<EarlierOrSkip> {
        let version = self.release().version;
        ensure!(self.release() == releases::LATEST, "{version} cannot run beside this version: omit --from");
        self.prepare_any()
    }

    /// Checks out the selected release, and builds it unless `--from-binaries` is given.
    pub(crate) fn prepare_any(&self) -> anyhow::Result<EarlierOrSkip> {
        let release = self.release();
        // All conformance suites share the worktree and the build.
        let dir = output_dir().join("releases").join(releases::short(release.commit));
        if let Err(skip_reason) = releases::check_out(&dir, release.commit) {
            return Ok(Err(skip_reason));
        }
        let binaries = match &self.from_binaries {
            Some(binaries) => {
                let binaries = std::path::absolute(binaries)?;
                release.check_binaries(&binaries)?;
                binaries
            }
            None => releases::build(&dir, false)?,
        };
        Ok(Ok(Earlier { source: dir.join("source"), binaries }))
    }
}
