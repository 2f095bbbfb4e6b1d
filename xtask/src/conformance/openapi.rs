//! Runs clients that are generated from the OpenAPI document against a secured cluster (`raft-tests/conformance/openapi`).

use super::{Outcome, clean_up, on_path, output_dir, scripts};
use crate::{shipped::prebuilt_or_debug, tools};

pub(super) fn run() -> anyhow::Result<Outcome> {
    if let Some(program) = ["java", "mvn", "python3", "go", "npx", "curl"].iter().find(|name| !on_path(name))
    {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    let directory = output_dir().join("openapi");
    let mut script = tools::program("bash", &[]);
    tools::run(
        script
            .arg(scripts().join("openapi/run.sh"))
            .arg(&directory)
            .env("METASTORE_BIN", prebuilt_or_debug()?),
    )?;
    clean_up(&directory.join("run"));
    Ok(Outcome::Passed)
}
