//! Tests the web console in headless Chromium, against a secured cluster (`crates/dispatcher/console/tests`).

use super::{Ended, has};
use crate::{npm, shipped, tools};

pub fn run() -> anyhow::Result<Ended> {
    let browser = std::env::var_os("CHROMIUM").is_none().then_some("chromium");
    if let Some(lacking) = ["npm", "javac", "jar"].into_iter().chain(browser).find(|program| !has(program)) {
        return Ok(Ended::Lacks(format!("no {lacking}")));
    }
    let binaries = match std::env::var_os("METASTORE_BIN") {
        Some(directory) => std::path::absolute(directory)?,
        None => shipped::build_debug()?,
    };
    tools::run(npm::script("test")?.env("METASTORE_BIN", binaries))?;
    Ok(Ended::Passed)
}
