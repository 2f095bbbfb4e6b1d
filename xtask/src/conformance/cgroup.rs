//! Checks the limits of jobs on cgroup v2 under systemd, in a virtual machine (`raft-tests/conformance/cgroup`).

use std::path::Path;

use anyhow::bail;

use super::{Ended, LACKING, has, output_dir, scripts};
use crate::{shipped, tools};

pub fn run() -> anyhow::Result<Ended> {
    let programs = ["qemu-system-x86_64", "busybox", "apt-get", "strip", "xzcat"];
    let systemd = Some("systemd").filter(|_| !Path::new("/lib/systemd/systemd").exists());
    if let Some(lacking) = programs.into_iter().find(|program| !has(program)).or(systemd) {
        return Ok(Ended::Lacks(format!("no {lacking}")));
    }
    let binaries =
        std::env::var_os("METASTORE_BIN").map_or_else(shipped::build_debug, |dir| Ok(dir.into()))?;
    let mut boot = tools::program("bash", &[]);
    boot.arg(scripts().join("cgroup/boot.sh")).arg(binaries).arg(output_dir().join("cgroup"));
    match boot.status()?.code() {
        Some(0) => Ok(Ended::Passed),
        Some(code) if code == i32::from(LACKING) => Ok(Ended::Lacks("no package of Debian's kernel".into())),
        _ => bail!("a check in the guest failed"),
    }
}
