//! Checks a release archive as a user would, outside the checkout: its checksums, its allocator settings and its demo.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::tools;

/// Unpacks an archive into a temporary directory, and runs its demo, which starts a cluster and runs a job.
pub(crate) fn check_archive(archive: &Path) -> anyhow::Result<()> {
    let work_dir = tempfile::tempdir()?;
    // The programs write to stderr, because `cargo xtask dist` prints only the paths of its results on stdout.
    let run = |program: &Path, args: &[&str]| {
        tools::run(user_command(program, args, work_dir.path()).stdout(std::io::stderr()))
    };
    run(Path::new("tar"), &["--strip-components=1", "-xf", &archive.to_string_lossy()])?;
    run(Path::new("sha256sum"), &["--quiet", "--check", "SHA256SUMS"])?;
    check_allocator(&work_dir.path().join("bin/metastored"))?;
    run(&work_dir.path().join("bin/demo.sh"), &["--no-install"])
}

/// Returns a command that runs in `dir`, with no variable that could lead to the checkout or to a user's cluster.
pub(crate) fn user_command(program: &Path, args: &[&str], dir: &Path) -> Command {
    let mut command = Command::new(program);
    let inherited = std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "JAVA_HOME");
    command.args(args).current_dir(dir).env_clear().envs(inherited).env("HOME", dir);
    command
}

/// Compares jemalloc's own report of its options with those in `crates/programs/metastored/src/allocator.rs`.
pub(crate) fn check_allocator(metastored: &Path) -> anyhow::Result<()> {
    let source = fs::read_to_string(tools::root().join("crates/programs/metastored/src/allocator.rs"))?;
    // The settings are the file's first byte string: `b"KEY:VALUE,KEY:VALUE\0"`.
    let settings = source.split_once("b\"").and_then(|(_, rest)| rest.split_once("\\0"));
    let output =
        Command::new(metastored).arg("--version").env("_RJEM_MALLOC_CONF", "stats_print:true").output()?;
    let report = String::from_utf8_lossy(&output.stderr); // jemalloc prints `opt.KEY: VALUE` lines at exit.
    for setting in settings.context("allocator.rs has no settings")?.0.split(',') {
        let line = format!("opt.{}\n", setting.replace(':', ": "));
        ensure!(report.contains(&line), "{} lacks the allocator's setting {setting}", metastored.display());
    }
    Ok(())
}
