//! Installs and changes clusters with `metactl cluster`, on hosts with systemd (`raft-tests/conformance/operations`).

use std::fs;
use std::path::{Path, PathBuf};

use super::flink::{VERSIONS, binaries, fetch};
use super::{Ended, has, place, scripts};
use crate::dist::{self, packages};
use crate::{flink_plugin, releases, tools};

/// Starts each kind of installation on the latest release, and one from the package. The short form has no older release.
pub(super) fn run(is_short: bool) -> anyhow::Result<Ended> {
    let mut programs = ["python3", "javac", "/usr/sbin/needrestart"].into_iter().chain(packages::PROGRAMS);
    if let Some(program) = programs.find(|program| !has(program) && !Path::new(program).exists()) {
        return Ok(Ended::Lacks(format!("no {program}")));
    }
    let lacking = tools::output(&mut tools::program("raft-tests/hosts/hosts.sh", &["lacking"]))?;
    if !lacking.trim().is_empty() {
        return Ok(Ended::Lacks(format!("no {}", lacking.trim())));
    }
    let (scratch, binaries, flink) = (place().join("operations"), binaries()?, fetch(VERSIONS[1])?);
    let mut campaign = tools::program("python3", &["-B"]);
    campaign.arg(scripts().join("operations/campaign.py")).arg(&scratch);
    campaign.arg("--release").arg(write_release(&scratch, &binaries, &flink)?).arg("--flink").arg(flink);
    if !is_short {
        // The part `mixed` builds the same commit there.
        let old = place().join("mixed").join(&releases::LATEST[..7]);
        if let Err(lacking) = releases::check_out(&old, releases::LATEST) {
            return Ok(Ended::Lacks(lacking));
        }
        campaign.arg("--old").arg(releases::build(&old, false)?).arg(old.join("source"));
    }
    tools::run(&mut campaign)?;
    Ok(Ended::Passed)
}

/// Writes the unpacked archive and the packages of `binaries`, with the plugin for one Flink. Returns their directory.
fn write_release(scratch: &Path, binaries: &Path, flink: &Path) -> anyhow::Result<PathBuf> {
    let out = scratch.join("release");
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    let (archive, compiled) = (out.join("archive"), tempfile::tempdir()?);
    dist::lay_out(&tools::root(), binaries, &[flink_plugin::compile(flink, compiled.path())?], &archive)?;
    packages::write(&archive, &out, packages::Compression::Fast)?;
    Ok(out)
}
