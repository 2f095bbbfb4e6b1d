//! Submits runs through a load balancer while hosts fail (`raft-tests/conformance/systest/campaigns/submissions`).

use super::earlier::EarlierFlags;
use super::flink::binaries;
use super::{Ended, has, python_module};
use crate::tools;

/// The short form leaves out the upgrade, which needs the build of an earlier release.
pub(super) fn run(is_short: bool, flags: &EarlierFlags) -> anyhow::Result<Ended> {
    let programs = ["python3", "ip", "unshare", "nsenter", "openssl", "haproxy", "nginx"];
    if let Some(program) = programs.iter().find(|name| !has(name)) {
        return Ok(Ended::Lacks(format!("no {program}")));
    }
    if tools::output(&mut tools::program("unshare", &["--net", "--mount", "true"])).is_err() {
        return Ok(Ended::Lacks("no root with namespaces".into()));
    }
    let mut script = python_module("campaigns.submissions");
    script.arg(binaries()?);
    if !is_short {
        match flags.provide()? {
            Ok(earlier) => script.arg("--earlier").arg(earlier.binaries),
            Err(lacking) => return Ok(Ended::Lacks(lacking)),
        };
    }
    tools::run(&mut script)?;
    Ok(Ended::Passed)
}
