//! Builds Flink's high availability plugin (`integrations/flink-ha`) with Maven.

use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;

use crate::tools;

/// The Maven project, from the workspace's root.
pub const DIRECTORY: &str = "integrations/flink-ha";
/// The lines of Flink that have an adapter.
const LINES: [&str; 6] = ["1.19", "1.20", "2.0", "2.1", "2.2", "2.3"];

/// Maven, for that project.
pub fn maven(args: &[&str]) -> Command {
    let mut maven = tools::program("mvn", &["--batch-mode", "--no-transfer-progress", "--file", DIRECTORY]);
    maven.args(args);
    maven
}

/// Builds the JARs without tests, and returns their paths.
pub fn build() -> anyhow::Result<Vec<PathBuf>> {
    ensure!(tools::has("mvn"), "building the Flink plugin needs Maven and a JDK: apt-get install maven");
    // The caller's stdout is for its result.
    tools::run(maven(&["--quiet", "-Dmaven.test.skip", "package"]).stdout(std::io::stderr()))?;
    let jar = |line| format!("{DIRECTORY}/flink-{line}/target/metastore-flink-ha-{line}.jar");
    Ok(LINES.map(|line| tools::root().join(jar(line))).to_vec())
}
