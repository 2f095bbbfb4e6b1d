//! Runs the campaigns (end-to-end test scripts) that install, change, upgrade and recover clusters with `metactl cluster`,
//! on containers with systemd and sshd. This module builds the archives and the `.deb` or `.rpm` packages that they
//! install. The checks are in `system-tests/systest/campaigns/operations`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::earlier::{Earlier, EarlierFlags};
use super::flink::{VERSIONS, fetch};
use super::{Outcome, clean_up, on_path, output_dir, python_module, remove};
use crate::dist::{self, Dist, packages};
use crate::shipped::{prebuilt, prebuilt_or_debug};
use crate::{flink_plugin, releases, tools};

/// Installs clusters from this version's package and, unless `is_short`, from the latest release.
pub(super) fn run(is_short: bool, flags: &EarlierFlags) -> anyhow::Result<Outcome> {
    if let Some(reason) = skip_reason(&[&["/usr/sbin/needrestart"], &packages::PROGRAMS[..]].concat())? {
        return Ok(Outcome::Skipped(reason));
    }
    let campaign = Campaign::new("operations")?;
    let current = campaign.write_archive("release", &tools::root(), &prebuilt_or_debug()?)?;
    packages::write(&current.join(ARCHIVE), &current, packages::Compression::Fast)?;
    let mut script = campaign.script("campaigns.operations", &current);
    if !is_short {
        match flags.prepare()? {
            Ok(old) => script.arg("--old").arg(campaign.write_archive("old", &old.source, &old.binaries)?),
            Err(reason) => return Ok(Outcome::Skipped(reason)),
        };
    }
    tools::run(&mut script)?;
    clean_up(&campaign.scratch);
    Ok(Outcome::Passed)
}

/// Upgrades a secured cluster of the latest release to this version's package, and rolls it back once, while it runs jobs.
pub(super) fn upgrade(is_short: bool, flags: &EarlierFlags) -> anyhow::Result<Outcome> {
    if is_short {
        return Ok(Outcome::Skipped(
            "it has no short form; that of operations upgrades to the same package".into(),
        ));
    }
    if let Some(reason) = skip_reason(&["openssl", "jar", "dpkg-deb", "readelf", "strip"])? {
        return Ok(Outcome::Skipped(reason));
    }
    let Earlier { source, binaries: old_binaries } = match flags.prepare()? {
        Ok(earlier) => earlier,
        Err(reason) => return Ok(Outcome::Skipped(reason)),
    };
    let campaign = Campaign::new("upgrade")?;
    let current = campaign.write_archive("release", &tools::root(), &prebuilt_or_debug()?)?;
    packages::write_unchecked_deb(&packages::Source::current(), &current.join(ARCHIVE), &current)?;
    let old = campaign.write_archive("old", &source, &old_binaries)?;
    let source = packages::Source { root: source, version: releases::LATEST.version };
    packages::write_unchecked_deb(&source, &old.join(ARCHIVE), &old)?;
    let mut script = campaign.script("campaigns.operations.upgrade", &current);
    tools::run(script.arg("--old").arg(old))?;
    clean_up(&campaign.scratch);
    Ok(Outcome::Passed)
}

/// Builds the packages as `cargo xtask dist` does, and installs three hosts from the `.deb`.
pub(super) fn package() -> anyhow::Result<Outcome> {
    if let Some(reason) = skip_reason(&["mvn"])? {
        return Ok(Outcome::Skipped(reason));
    }

    let scratch = output_dir().join("package");
    let out = scratch.join("dist");
    remove(&scratch)?;
    dist::run(&Dist { out: out.clone(), binaries: prebuilt()?, archive_only: false, test_build: false })?;
    tools::run(tools::program("chmod", &["-R", "a+rX"]).arg(&out))?;

    tools::run(python_module("campaigns.operations.first_job").arg(&scratch).arg("--release").arg(&out))?;
    clean_up(&scratch);
    Ok(Outcome::Passed)
}

/// Restores and recovers a cluster that has lost all or most of its hosts.
pub(super) fn disasters(is_short: bool) -> anyhow::Result<Outcome> {
    if is_short {
        return Ok(Outcome::Skipped(
            "it has no short form; cargo xtask real-time follows the same procedures without Flink".into(),
        ));
    }
    if let Some(reason) = skip_reason(&["nft", "jar", "dpkg-deb", "readelf", "strip"])? {
        return Ok(Outcome::Skipped(reason));
    }
    let campaign = Campaign::new("disasters")?;
    let current = campaign.write_archive("release", &tools::root(), &prebuilt_or_debug()?)?;
    packages::write_unchecked_deb(&packages::Source::current(), &current.join(ARCHIVE), &current)?;
    tools::run(&mut campaign.script("campaigns.operations.disasters", &current))?;
    clean_up(&campaign.scratch);
    Ok(Outcome::Passed)
}

/// Names what this machine lacks: one of `programs`, or a prerequisite of the containers, which `hosts.sh lacking` lists.
fn skip_reason(programs: &[&str]) -> anyhow::Result<Option<String>> {
    let mut programs = ["python3", "javac"].iter().chain(programs);
    if let Some(program) = programs.find(|program| !on_path(program) && !Path::new(program).exists()) {
        return Ok(Some(format!("no {program}")));
    }
    let missing = tools::output(&mut tools::program("system-tests/hosts/hosts.sh", &["lacking"]))?;
    Ok((!missing.trim().is_empty()).then(|| format!("no {}", missing.trim())))
}

/// The subdirectory of a version's directory that holds the unpacked archive. The packages are written next to it.
const ARCHIVE: &str = "archive";

struct Campaign {
    scratch: PathBuf,
    flink: PathBuf,
}

impl Campaign {
    fn new(name: &str) -> anyhow::Result<Self> {
        Ok(Self { scratch: output_dir().join(name), flink: fetch(VERSIONS[1])? }) // Downloads Flink 2.
    }

    /// Creates a version's directory, with its unpacked archive. `root` is the source tree of `binaries`. The
    /// archive's Flink plugin is compiled only for this campaign's Flink.
    fn write_archive(&self, name: &str, root: &Path, binaries: &Path) -> anyhow::Result<PathBuf> {
        let out = self.scratch.join(name);
        if out.exists() {
            fs::remove_dir_all(&out)?;
        }
        let compiled = tempfile::tempdir()?;
        let plugin = flink_plugin::compile(root, &self.flink, compiled.path())?;
        dist::lay_out(root, binaries, &[plugin], &out.join(ARCHIVE))?;
        tools::run(tools::program("chmod", &["-R", "a+rX"]).arg(&out))?;
        Ok(out)
    }

    fn script(&self, name: &str, current: &Path) -> Command {
        let mut script = python_module(name);
        script.arg(&self.scratch);
        script.arg("--release").arg(current).arg("--flink").arg(&self.flink);
        script
    }
}
