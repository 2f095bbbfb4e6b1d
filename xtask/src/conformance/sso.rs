//! Tests single sign-on to a secured cluster through Dex, a real OpenID Connect provider. The checks are in
//! `system-tests/systest/campaigns/sso`.

use std::path::Path;

use anyhow::Context as _;

use super::{Outcome, on_path, output_dir, python_module, system_tests};
use crate::{shipped::prebuilt_or_debug, tools};

/// Builds Dex on the first run. If that build fails, the test fails instead of being skipped.
pub(super) fn run() -> anyhow::Result<Outcome> {
    if let Some(program) = ["go", "python3", "openssl"].iter().find(|name| !on_path(name)) {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    let mut build_dex = tools::program("bash", &[]);
    build_dex.arg(system_tests().join("get-dex.sh")).arg(output_dir());
    let directory = tools::output(&mut build_dex).context("failed to build Dex")?;

    let mut script = python_module("campaigns.sso");
    script.arg(Path::new(directory.trim()).join("dex")).arg(prebuilt_or_debug()?.join("metastored"));
    tools::run(script.arg(output_dir().join("sso")))?;
    Ok(Outcome::Passed)
}
