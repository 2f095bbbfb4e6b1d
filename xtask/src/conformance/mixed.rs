//! Builds the latest release, and runs two programs of `raft-tests/src/bin` that test a rolling upgrade to this version. `mixed`
//! upgrades the replicas while a client writes. `mixed_jobs` upgrades the dispatchers and nodes while jobs run.

use super::earlier::EarlierFlags;
use super::{Outcome, output_dir};
use crate::shipped::prebuilt_or_debug;
use crate::tools;

pub(crate) fn run(flags: &EarlierFlags) -> anyhow::Result<Outcome> {
    let old = match flags.prepare()? {
        Ok(earlier) => earlier.binaries,
        Err(reason) => return Ok(Outcome::Skipped(reason)),
    };
    let new = prebuilt_or_debug()?;
    super::build_tool("mixed")?;
    tools::run(super::debug_binary("mixed", &[]).arg(&old).arg(&new).arg(output_dir().join("mixed")))?;
    super::build_tool("mixed_jobs")?;
    tools::run(super::debug_binary("mixed_jobs", &[]).arg(old).arg(new))?;
    Ok(Outcome::Passed)
}
