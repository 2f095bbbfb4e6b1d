//! Replicas of an older version beside ones of this version (`raft-tests/src/bin/mixed`). The older version is built from
//! its commit, in a worktree of its own.

use super::{Ended, place};
use crate::{releases, shipped, tools};

/// The oldest commit whose replicas work together with those of today.
///
/// Every version of a file on disk is read for ever, and those of feature level 1 are as old as the store. What limits
/// the age are peers: a checkpoint's receiver says that it works since d657598, and before this commit
/// `Maintenance.Status`, which is asked here all the time, could hang a replica.
const OLDEST: &str = "d289b8a372486245230bd915defcf962a964f610";

/// Upgrades a cluster of each older version to this one.
pub fn run() -> anyhow::Result<Ended> {
    for commit in [releases::LATEST, releases::FIRST, OLDEST] {
        if let lacks @ Ended::Lacks(_) = upgrade_from(commit)? {
            return Ok(lacks);
        }
    }
    Ok(Ended::Passed)
}

fn upgrade_from(commit: &str) -> anyhow::Result<Ended> {
    let place = place().join("mixed").join(&commit[..7]);
    if let Err(lacking) = releases::check_out(&place, commit) {
        return Ok(Ended::Lacks(lacking));
    }
    let older = releases::build(&place, false)?;
    shipped::build_debug()?;
    super::build_tool("mixed")?;
    let mut mixed = super::built("mixed", &[]);
    mixed.arg(&older).arg(tools::target().join("debug")).arg(place.join("data"));
    tools::run(&mut mixed)?;
    if commit == releases::FIRST {
        super::build_tool("mixed_jobs")?;
        tools::run(super::built("mixed_jobs", &[]).arg(older).arg(tools::target().join("debug")))?;
    }
    Ok(Ended::Passed)
}
