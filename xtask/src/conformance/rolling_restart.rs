//! Counts the writes that etcd's clients lose to a rolling restart of etcd and of our replicas
//! (`system-tests/systest/campaigns/rolling_restart`).

use super::{Outcome, on_path, output_dir, python_module};
use crate::{shipped::prebuilt_or_debug, tools};

pub(super) fn run() -> anyhow::Result<Outcome> {
    if let Some(program) = ["python3", "go", "java", "mvn"].iter().find(|name| !on_path(name)) {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    let etcd = match tools::etcd(tools::ETCD) {
        Ok(directory) => directory,
        Err(reason) => return Ok(Outcome::Skipped(reason)),
    };
    let mut script = python_module("campaigns.rolling_restart");
    tools::run(script.arg(etcd).arg(prebuilt_or_debug()?).arg(output_dir().join("rolling-restart")))?;
    Ok(Outcome::Passed)
}
