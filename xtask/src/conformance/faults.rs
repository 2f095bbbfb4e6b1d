//! Injects the same faults into etcd and into our replicas, and compares what clients and monitoring see
//! (`system-tests/systest/campaigns/faults`).

use super::{Conformance, Outcome, on_path, output_dir, python_module};
use crate::{shipped::prebuilt_or_debug, tools};

pub(super) fn run(args: &Conformance) -> anyhow::Result<Outcome> {
    let programs = ["python3", "ip", "nft", "unshare", "nsenter", "pgrep", "mkfs.ext4", "fsfreeze"];
    if let Some(program) = programs.iter().find(|name| !on_path(name)) {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    if tools::output(&mut tools::program("unshare", &["--net", "--mount", "losetup", "--find"])).is_err() {
        return Ok(Outcome::Skipped("no root with namespaces and loop devices".into()));
    }
    let etcd = match tools::etcd(tools::ETCD) {
        Ok(directory) => directory,
        Err(reason) => return Ok(Outcome::Skipped(reason)),
    };
    let mut script = python_module("campaigns.faults");
    script
        .arg(etcd)
        .arg(prebuilt_or_debug()?)
        .arg(output_dir().join("faults"))
        .arg(format!("--jobs={}", args.jobs));
    if let Some(filter) = &args.filter {
        script.arg(format!("--filter={filter}"));
    }
    tools::run(&mut script)?;
    Ok(Outcome::Passed)
}
