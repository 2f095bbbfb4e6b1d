//! Checks a release archive as a user would, outside the checkout: its checksums, its allocator settings and its demo.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;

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

/// Fails if the build has dropped the symbol with jemalloc's settings. A test of `metastored` checks the settings themselves.
pub(crate) fn check_allocator(metastored: &Path) -> anyhow::Result<()> {
    let output =
        Command::new(metastored).arg("--version").env("_RJEM_MALLOC_CONF", "confirm_conf:true").output()?;
    let report = String::from_utf8_lossy(&output.stderr);
    ensure!(
        report.contains("global variable malloc_conf): \"narenas:"),
        "{} lacks the settings of crates/programs/metastored/src/allocator.rs",
        metastored.display()
    );
    Ok(())
}
