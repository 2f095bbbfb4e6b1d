//! Builds Metastore's high availability plugin for Flink: all JARs with Maven, or one JAR with the plugin's `install.sh`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::tools;

pub(crate) const DIRECTORY: &str = "integrations/flink-ha";
/// One release of each supported *line* (minor version) of Flink. Each line has its own JAR; see docs/operate/install.md.
pub(crate) const RELEASES: [&str; 6] = ["1.19.3", "1.20.5", "2.0.2", "2.1.3", "2.2.1", "2.3.0"];

pub(crate) fn maven(args: &[&str]) -> Command {
    let mut maven = tools::program("mvn", &["--batch-mode", "--no-transfer-progress", "--file", DIRECTORY]);
    maven.args(args);
    maven
}

/// Compiles the plugin's source in `root` against the installation `flink`, into `scratch`. Needs no Maven or network.
pub(crate) fn compile(root: &Path, flink: &Path, scratch: &Path) -> anyhow::Result<PathBuf> {
    let is_plugin =
        |jar: &Path| jar.file_name().is_some_and(|name| name.to_string_lossy().starts_with("metastore-"));
    let jars =
        |home: &Path| Ok::<_, io::Error>(home.join("lib").read_dir()?.flatten().map(|entry| entry.path()));
    // `install.sh` writes into an installation's `lib`, so give it an imitation with links to Flink's own JARs.
    std::fs::create_dir_all(scratch.join("lib"))?;
    for jar in jars(flink)?.filter(|jar| !is_plugin(jar)) {
        std::os::unix::fs::symlink(&jar, scratch.join("lib").join(jar.file_name().unwrap_or_default()))?;
    }
    tools::output(tools::program("bash", &[]).arg(root.join(DIRECTORY).join("install.sh")).arg(scratch))?;
    jars(scratch)?.find(|jar| is_plugin(jar)).context("install.sh has written no JAR")
}

/// Builds the JARs without tests, and returns their paths.
pub(crate) fn build() -> anyhow::Result<Vec<PathBuf>> {
    ensure!(tools::on_path("mvn"), "building the Flink plugin needs Maven and a JDK: apt-get install maven");
    // Maven writes to stderr, because `cargo xtask dist` prints only the paths of its results on stdout.
    tools::run(maven(&["--quiet", "-Dmaven.test.skip", "package"]).stdout(std::io::stderr()))?;
    let jar = |line| format!("{DIRECTORY}/flink-{line}/target/metastore-flink-ha-{line}.jar");
    let lines = RELEASES.iter().filter_map(|release| release.rsplit_once('.'));
    Ok(lines.map(|(line, _)| tools::root().join(jar(line))).collect())
}
