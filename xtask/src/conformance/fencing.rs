//! Checks that a job never runs twice on faulty, cloned and reconfigured hosts
//! (`raft-tests/conformance/systest/campaigns/fencing`).

use super::earlier::EarlierFlags;
use super::flink::binaries;
use super::{Ended, has, python_module};
use crate::tools;

/// With an earlier release, it passes only if the checker finds that release's overlaps.
pub(super) fn run(is_short: bool, flags: &EarlierFlags) -> anyhow::Result<Ended> {
    if let Some(program) =
        ["python3", "ip", "unshare", "nsenter", "mkfs.ext4", "fsfreeze"].iter().find(|name| !has(name))
    {
        return Ok(Ended::Lacks(format!("no {program}")));
    }
    if tools::output(&mut tools::program("unshare", &["--net", "--mount", "losetup", "--find"])).is_err() {
        return Ok(Ended::Lacks("no root with namespaces and loop devices".into()));
    }
    let mut script = python_module("campaigns.fencing");
    if flags.is_set() {
        match flags.provide()? {
            Ok(earlier) => script.arg(earlier.binaries).arg("--expect-overlaps"),
            Err(lacking) => return Ok(Ended::Lacks(lacking)),
        };
    } else {
        script.arg(binaries()?).args(["--rounds", if is_short { "1" } else { "5" }]);
    }
    tools::run(&mut script)?;
    Ok(Ended::Passed)
}
