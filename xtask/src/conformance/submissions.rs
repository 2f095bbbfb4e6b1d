//! Submits jobs through a load balancer while hosts fail, are odd, restart and upgrade. No acknowledged submission may be lost.
//! The test is in `system-tests/systest/campaigns/submissions`.

use super::earlier::EarlierFlags;
use super::{Outcome, flink, on_path, python_module};
use crate::{shipped::prebuilt_or_debug, tools};

/// With `is_short`, omits the two rounds that need the binaries of the earlier release that `flags` select.
pub(super) fn run(is_short: bool, flags: &EarlierFlags) -> anyhow::Result<Outcome> {
    let programs = ["python3", "ip", "unshare", "nsenter", "openssl", "haproxy", "nginx", "javac"];
    if let Some(program) = programs.iter().find(|name| !on_path(name)) {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    if tools::output(&mut tools::program("unshare", &["--net", "--mount", "true"])).is_err() {
        return Ok(Outcome::Skipped("no root with namespaces".into()));
    }
    let mut script = python_module("campaigns.submissions");
    script.arg(prebuilt_or_debug()?).arg("--flink").arg(flink::fetch(flink::VERSIONS[1])?);
    if !is_short {
        match flags.prepare()? {
            Ok(earlier) => script.arg("--earlier").arg(earlier.binaries),
            Err(reason) => return Ok(Outcome::Skipped(reason)),
        };
    }
    tools::run(&mut script)?;
    Ok(Outcome::Passed)
}
