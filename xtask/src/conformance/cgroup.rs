//! Boots a VM with cgroup v2 and systemd, and checks jobs' resource limits there (`system-tests/cgroup`).

use std::path::Path;

use anyhow::bail;

use super::{EXIT_SKIPPED, Outcome, on_path, output_dir, system_tests};
use crate::{shipped, tools};

pub(crate) fn run() -> anyhow::Result<Outcome> {
    let programs = ["qemu-system-x86_64", "busybox", "apt-get", "strip", "xzcat"];
    let missing_systemd = (!Path::new("/lib/systemd/systemd").exists()).then_some("systemd");
    if let Some(missing) = programs.into_iter().find(|program| !on_path(program)).or(missing_systemd) {
        return Ok(Outcome::Skipped(format!("no {missing}")));
    }
    let binaries = shipped::prebuilt_or_debug()?;
    let mut run_vm = tools::program("bash", &[]);
    run_vm.arg(system_tests().join("cgroup/boot.sh")).arg(binaries).arg(output_dir().join("cgroup"));
    match run_vm.status()?.code() {
        Some(0) => Ok(Outcome::Passed),
        Some(code) if code == i32::from(EXIT_SKIPPED) => {
            Ok(Outcome::Skipped("no Debian kernel package".into()))
        }
        _ => bail!("a check in the guest failed"),
    }
}
