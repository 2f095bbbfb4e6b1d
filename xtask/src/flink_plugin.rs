//! Builds Flink's high availability plugin (`integrations/flink-ha`) with Maven.

use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;

use crate::tools;

/// The Maven project, from the workspace's root.
pub const DIRECTORY: &str = "integrations/flink-ha";
/// A release of each line of Flink that has a JAR. docs/operate/install.md lists them.
pub const RELEASES: [&str; 6] = ["1.19.3", "1.20.5", "2.0.2", "2.1.3", "2.2.1", "2.3.0"];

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
    let lines = RELEASES.iter().filter_map(|release| release.rsplit_once('.'));
    Ok(lines.map(|(line, _)| tools::root().join(jar(line))).collect())
}
