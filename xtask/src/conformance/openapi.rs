//! Runs clients that are generated from the OpenAPI document against a secured cluster (`raft-tests/conformance/openapi`).

use super::flink::binaries;
use super::{Ended, clean_up, has, output_dir, scripts};
use crate::tools;

pub(super) fn run() -> anyhow::Result<Ended> {
    if let Some(program) = ["java", "mvn", "python3", "go", "npx", "curl"].iter().find(|name| !has(name)) {
        return Ok(Ended::Lacks(format!("no {program}")));
    }
    let directory = output_dir().join("openapi");
    let mut script = tools::program("bash", &[]);
    tools::run(
        script.arg(scripts().join("openapi/run.sh")).arg(&directory).env("METASTORE_BIN", binaries()?),
    )?;
    clean_up(&directory.join("run"));
    Ok(Ended::Passed)
}
