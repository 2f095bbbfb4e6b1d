//! Runs jobs on a cluster whose disks are all slow (`raft-tests/conformance/systest/campaigns/slow_syncs.py`).

use super::flink::binaries;
use super::{Ended, has, python_module};
use crate::tools;

pub(super) fn run(short: bool) -> anyhow::Result<Ended> {
    if let Some(program) = ["python3", "cc"].iter().find(|name| !has(name)) {
        return Ok(Ended::Lacks(format!("no {program}")));
    }
    let mut script = python_module("campaigns.slow_syncs");
    script.arg(binaries()?.join("metastored"));
    if short {
        script.arg("--seconds=60");
    }
    tools::run(&mut script)?;
    Ok(Ended::Passed)
}
