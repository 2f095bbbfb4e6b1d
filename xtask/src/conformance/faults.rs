//! Injects the same faults into etcd and into our replicas, and compares what clients and monitoring see
//! (`raft-tests/conformance/systest/campaigns/faults`).

use super::flink::binaries;
use super::{Conformance, Ended, has, output_dir, python_module};
use crate::tools;

pub(super) fn run(args: &Conformance) -> anyhow::Result<Ended> {
    let programs = ["python3", "ip", "nft", "unshare", "nsenter", "pgrep", "mkfs.ext4", "fsfreeze"];
    if let Some(program) = programs.iter().find(|name| !has(name)) {
        return Ok(Ended::Lacks(format!("no {program}")));
    }
    if tools::output(&mut tools::program("unshare", &["--net", "--mount", "losetup", "--find"])).is_err() {
        return Ok(Ended::Lacks("no root with namespaces and loop devices".into()));
    }
    let etcd = match tools::etcd(tools::ETCD) {
        Ok(directory) => directory,
        Err(lacking) => return Ok(Ended::Lacks(lacking)),
    };
    let mut script = python_module("campaigns.faults");
    script.arg(etcd).arg(binaries()?).arg(output_dir().join("faults")).arg(format!("--jobs={}", args.jobs));
    if let Some(filter) = &args.filter {
        script.arg(format!("--filter={filter}"));
    }
    tools::run(&mut script)?;
    Ok(Ended::Passed)
}
