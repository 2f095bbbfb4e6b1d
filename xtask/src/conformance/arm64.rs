//! Cross-builds for arm64, and runs the demo and a sandboxed job in a virtual machine (`system-tests/arm64`).

use std::process::Stdio;

use anyhow::Context as _;

use super::{Outcome, on_path, output_dir, system_tests};
use crate::tools;

pub(super) fn run() -> anyhow::Result<Outcome> {
    let programs = ["aarch64-linux-gnu-gcc", "qemu-system-aarch64", "mmdebstrap", "mke2fs", "cpio"];
    if let Some(program) = programs.iter().find(|name| !on_path(name)) {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    let directory = output_dir().join("arm64");
    let mut build = tools::program("bash", &[]);
    build.arg(system_tests().join("arm64/build.sh")).arg(&directory).stderr(Stdio::inherit());
    let binaries = tools::output(&mut build).context("failed to build for arm64")?;

    let mut run_vm = tools::program("bash", &[]);
    tools::run(run_vm.arg(system_tests().join("arm64/boot.sh")).arg(binaries.trim()).arg(directory))?;
    Ok(Outcome::Passed)
}
