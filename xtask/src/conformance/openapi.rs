//! Launches `system-tests/openapi/run.sh`, which generates REST clients from the OpenAPI document. Each client
//! must upload a JAR, submit it and cancel its job, on a cluster with TLS and authentication.

use super::{Outcome, clean_up, on_path, output_dir, system_tests};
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
            .arg(system_tests().join("openapi/run.sh"))
            .arg(&directory)
            .env("METASTORE_BIN", prebuilt_or_debug()?),
    )?;
    clean_up(&directory.join("run"));
    Ok(Outcome::Passed)
}
