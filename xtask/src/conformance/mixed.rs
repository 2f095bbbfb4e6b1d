//! Runs clusters that mix replicas of an older version and of this one (`raft-tests/src/bin/mixed`). The older version is built
//! from its commit, in a worktree of its own.

use super::earlier::{self, Earlier, EarlierFlags};
use super::flink::binaries;
use super::{Ended, output_dir};
use crate::{releases, tools};

/// The oldest commit whose replicas interoperate with the current ones.
///
/// All on-disk formats stay readable, so the peers set this limit. A checkpoint's receiver reports its progress only since
/// d657598. Before this commit, `Maintenance.Status`, which this test calls constantly, could hang a replica.
const OLDEST: &str = "d289b8a372486245230bd915defcf962a964f610";

/// Upgrades a cluster of each older version to this one.
pub fn run(flags: &EarlierFlags) -> anyhow::Result<Ended> {
    let release = flags.release().commit;
    let others = if flags.is_set() { &[][..] } else { &[releases::FIRST.commit, OLDEST] };
    for &commit in [release].iter().chain(others) {
        match if commit == release { flags.provide()? } else { earlier::build(commit)? } {
            Ok(older) => upgrade_from(commit, &older)?,
            Err(lacking) => return Ok(Ended::Lacks(lacking)),
        }
    }
    Ok(Ended::Passed)
}

fn upgrade_from(commit: &str, older: &Earlier) -> anyhow::Result<()> {
    let (name, newer) = (releases::short(commit), binaries()?);
    super::build_tool("mixed")?;
    let data = output_dir().join("mixed").join(name);
    tools::run(super::built("mixed", &[]).arg(&older.binaries).arg(&newer).arg(data))?;
    if commit == OLDEST {
        eprintln!("skipped: jobs beside {name}, which is not a release");
        return Ok(());
    }
    super::build_tool("mixed_jobs")?;
    tools::run(super::built("mixed_jobs", &[]).arg(&older.binaries).arg(newer))
}
