//! Compares programs under `java -jar` and as jobs. The test is `system-tests/systest/campaigns/java_jar`.

use super::{Outcome, on_path, python_module};
use crate::{shipped::prebuilt_or_debug, tools};

pub(super) fn run(is_short: bool) -> anyhow::Result<Outcome> {
    let needed: &[&str] = if is_short { &["python3", "javac"] } else { &["python3", "javac", "mvn"] };
    if let Some(program) = needed.iter().find(|name| !on_path(name)) {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    let mut script = python_module("campaigns.java_jar");
    script.arg(prebuilt_or_debug()?.join("metastored"));
    if is_short {
        script.arg("--short");
    }
    tools::run(&mut script)?;
    Ok(Outcome::Passed)
}
