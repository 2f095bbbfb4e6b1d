//! Checks that two attempts of a job never overlap, on faulty, cloned and reconfigured hosts. This file only launches
//! the Python test in `system-tests/systest/campaigns/fencing`.

use super::earlier::EarlierFlags;
use super::{Outcome, on_path, python_module};
use crate::{shipped::prebuilt_or_debug, tools};

/// If `flags` select an earlier release, one with known fencing bugs, the run is a control: it must find overlaps.
pub(super) fn run(is_short: bool, flags: &EarlierFlags) -> anyhow::Result<Outcome> {
    if let Some(program) =
        ["python3", "ip", "unshare", "nsenter", "mkfs.ext4", "fsfreeze"].iter().find(|name| !on_path(name))
    {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    if tools::output(&mut tools::program("unshare", &["--net", "--mount", "losetup", "--find"])).is_err() {
        return Ok(Outcome::Skipped("no root with namespaces and loop devices".into()));
    }
    let mut script = python_module("campaigns.fencing");
    if flags.is_set() {
        match flags.prepare_any()? {
            Ok(earlier) => script.arg(earlier.binaries).arg("--expect-overlaps"),
            Err(reason) => return Ok(Outcome::Skipped(reason)),
        };
    } else {
        script.arg(prebuilt_or_debug()?).args(["--rounds", if is_short { "1" } else { "5" }]);
    }
    tools::run(&mut script)?;
    Ok(Outcome::Passed)
}
