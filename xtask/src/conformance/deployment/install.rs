//! Installs Metastore with `cargo install`, and checks that it runs a job outside the checkout.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use super::containers::Process;
use super::{Outcome, eventually, run_hello, skip_without};
use crate::conformance::output_dir;
use crate::installed::{check_allocator, user_command};
use crate::shipped::{BINARIES, prebuilt};
use crate::tools;

/// Installs the checkout's last commit into `target/conformance/installed`, and runs a job with the result.
/// If `METASTORE_BIN` names a directory of prebuilt binaries, it uses those and skips the installation.
pub(crate) fn from_git() -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["git", "java"]) {
        return Ok(skipped);
    }
    let work_dir = tempfile::tempdir()?;
    let installed = prebuilt()?.map_or_else(|| cargo_install(work_dir.path()), Ok)?;
    for name in BINARIES {
        fs::copy(installed.join(name), work_dir.path().join(name))?;
    }
    fs::copy(tools::root().join("examples/hello.jar"), work_dir.path().join("hello.jar"))?;
    check_allocator(&work_dir.path().join("metastored"))?; // The binary must have its jemalloc options.

    let program =
        |name: &str, args: &[&str]| user_command(&work_dir.path().join(name), args, work_dir.path());
    let log = work_dir.path().join("standalone.log");
    let _server = Process::start(&mut program("metastored", &["standalone", "--ports", "free"]), &log)?;
    let endpoint = eventually("metastored is ready", || {
        let log = fs::read_to_string(&log)?;
        let ready = log.split_once("ready standalone client=").and_then(|(_, rest)| rest.split_once(' '));
        ready.map(|(endpoint, _)| endpoint.to_owned()).with_context(|| log.clone())
    })?;
    let metactl = |args: &[&str]| program("metactl", &[&["--endpoints", &endpoint][..], args].concat());
    let submit = || run_hello(&metactl, Path::new("hello.jar"), "first"); // Returns the job's id.
    ensure!(submit()? == submit()?, "one trigger id made two jobs");
    eprintln!("the binaries in {} ran the job", installed.display());
    Ok(Outcome::Passed)
}

fn cargo_install(work_dir: &Path) -> anyhow::Result<PathBuf> {
    let (url, root) = (format!("file://{}", tools::root().display()), output_dir().join("installed"));
    let mut cargo = tools::cargo(&["install", "--locked", "--force", "--git", &url]);
    cargo.args(BINARIES).arg("--root").arg(&root).arg("--target-dir").arg(output_dir().join("install-build"));
    // Removes the variables of `.cargo/config.toml`, which xtask inherits but a user's `cargo install` does not have.
    let config: toml::Table = toml::from_str(&fs::read_to_string(tools::root().join(".cargo/config.toml"))?)?;
    for name in config.get("env").and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::keys) {
        cargo.env_remove(name);
    }
    // docs/operate/install.md tells users to set this one.
    cargo.env("AWS_LC_SYS_NO_JITTER_ENTROPY", "1");
    tools::run(cargo.current_dir(work_dir))?;
    Ok(root.join("bin"))
}
