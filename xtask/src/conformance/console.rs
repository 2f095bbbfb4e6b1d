//! Tests the web console in headless Chromium, against a secured cluster (`crates/clients/dispatcher/console/tests`).

use super::{Outcome, on_path};
use crate::{npm, shipped, tools};

pub(crate) fn run() -> anyhow::Result<Outcome> {
    let browser = std::env::var_os("CHROMIUM").is_none().then_some("chromium"); // `CHROMIUM` is its path.
    if let Some(missing) = ["npm", "javac", "jar"].into_iter().chain(browser).find(|name| !on_path(name)) {
        return Ok(Outcome::Skipped(format!("no {missing}")));
    }
    let binaries = shipped::prebuilt_or_debug()?;
    tools::run(npm::script("test")?.env("METASTORE_BIN", binaries))?;
    Ok(Outcome::Passed)
}
