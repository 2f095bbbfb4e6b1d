//! Tests rolling upgrades from older versions to this one: of the replicas while a client writes (`raft-tests/src/bin/mixed`),
//! and of the dispatchers and nodes while jobs run (`mixed_jobs`). Each older version is built from its commit.

use super::earlier::{self, Earlier, EarlierFlags};
use super::{Outcome, output_dir};
use crate::shipped::prebuilt_or_debug;
use crate::{releases, tools};

/// The oldest commit whose replicas interoperate with the current ones.
///
/// All on-disk formats stay readable, so the running peers set this limit. Before d657598, the receiver of a checkpoint did not
/// report its progress. Before the commit below, `Maintenance.Status`, which this test calls constantly, could hang a replica.
const OLDEST_COMPATIBLE: &str = "d289b8a372486245230bd915defcf962a964f610";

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
