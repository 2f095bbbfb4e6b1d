//! Runs clusters that mix replicas of an older version and of this one (`raft-tests/src/bin/mixed`). The older version is built
//! from its commit, in a worktree of its own.

use super::earlier::{self, Earlier, EarlierFlags};
use super::{Outcome, output_dir};
use crate::shipped::prebuilt_or_debug;
use crate::{releases, tools};

/// The oldest commit whose replicas interoperate with the current ones.
///
/// All on-disk formats stay readable, so the peers set this limit. A checkpoint's receiver reports its progress only since
/// d657598. Before this commit, `Maintenance.Status`, which this test calls constantly, could hang a replica.
const OLDEST_COMPATIBLE: &str = "d289b8a372486245230bd915defcf962a964f610";

/// Upgrades a cluster of each older version to this one.
pub fn run(flags: &EarlierFlags) -> anyhow::Result<Outcome> {
    let release = flags.release().commit;
    let others = if flags.is_set() { &[][..] } else { &[releases::FIRST.commit, OLDEST_COMPATIBLE] };
    for &commit in [release].iter().chain(others) {
        match if commit == release { flags.prepare()? } else { earlier::build(commit)? } {
            Ok(older) => upgrade_from(commit, &older)?,
            Err(reason) => return Ok(Outcome::Skipped(reason)),
        }
    }
    Ok(Outcome::Passed)
}

fn upgrade_from(commit: &str, older: &Earlier) -> anyhow::Result<()> {
    let (name, newer) = (releases::short(commit), prebuilt_or_debug()?);
    super::build_tool("mixed")?;
    let data = output_dir().join("mixed").join(name);
    tools::run(super::debug_binary("mixed", &[]).arg(&older.binaries).arg(&newer).arg(data))?;
    if commit == OLDEST_COMPATIBLE {
        eprintln!("skipped: jobs on a cluster with {name}, which is not a release");
        return Ok(());
    }
    super::build_tool("mixed_jobs")?;
    tools::run(super::debug_binary("mixed_jobs", &[]).arg(&older.binaries).arg(newer))
}
