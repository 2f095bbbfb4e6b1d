//! Slows every fsync of a cluster and kills its leader. No job may restart, and every run must finish exactly once.
//! The test is `system-tests/systest/campaigns/slow_syncs.py`.

use super::{Outcome, on_path, python_module};
use crate::{shipped::prebuilt_or_debug, tools};

pub(super) fn run(is_short: bool) -> anyhow::Result<Outcome> {
    if let Some(program) = ["python3", "cc"].iter().find(|name| !on_path(name)) {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    let mut script = python_module("campaigns.slow_syncs");
    script.arg(prebuilt_or_debug()?.join("metastored"));
    if is_short {
        script.arg("--seconds=60");
    }
    tools::run(&mut script)?;
    Ok(Outcome::Passed)
}
