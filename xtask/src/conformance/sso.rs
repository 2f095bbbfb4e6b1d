//! Signs people in to a secured cluster through a real Dex (`raft-tests/conformance/systest/campaigns/sso`).

use std::path::Path;

use anyhow::Context as _;

use super::flink::binaries;
use super::{Ended, has, output_dir, python_module, scripts};
use crate::tools;

/// Builds Dex on the first run. A build that fails is a failure of the part.
pub(super) fn run() -> anyhow::Result<Ended> {
    if let Some(program) = ["go", "python3", "openssl"].iter().find(|name| !has(name)) {
        return Ok(Ended::Lacks(format!("no {program}")));
    }
    let mut get = tools::program("bash", &[]);
    get.arg(scripts().join("get-dex.sh")).arg(output_dir());
    let directory = tools::output(&mut get).context("failed to build Dex")?;

    let mut script = python_module("campaigns.sso");
    script.arg(Path::new(directory.trim()).join("dex")).arg(binaries()?.join("metastored"));
    tools::run(script.arg(output_dir().join("sso")))?;
    Ok(Ended::Passed)
}
