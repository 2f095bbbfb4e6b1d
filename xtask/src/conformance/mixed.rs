//! Builds older versions, and runs two programs of `raft-tests/src/bin` that test a rolling upgrade to this version. `mixed`
//! upgrades the replicas while a client writes. `mixed_jobs` upgrades the dispatchers and nodes while jobs run.

use super::earlier::{self, Earlier, EarlierFlags};
use super::{Outcome, output_dir};
use crate::shipped::prebuilt_or_debug;
use crate::{releases, tools};

/// The oldest commit whose replicas can share a cluster with the current ones. Older data is still readable, but older
/// replicas fail this test. Before this commit, `Maintenance.Status`, which the test calls constantly, could hang a replica.
/// Before d657598, the receiver of a checkpoint (a Raft snapshot) also did not report its progress.
const OLDEST_COMPATIBLE: &str = "d289b8a372486245230bd915defcf962a964f610";

/// Upgrades from the release that `flags` select, or else from the latest release and from two older versions.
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
