//! Provides the helpers with which xtask's commands run other programs, such as cargo and git, in the workspace's root.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
    time::Instant,
};

use anyhow::{Context as _, bail};
use cargo_metadata::MetadataCommand;

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the workspace root").to_owned()
}

pub(crate) fn program(name: &str, args: &[&str]) -> Command {
    let mut command = Command::new(name);
    command.args(args).current_dir(root());
    command
}

/// Returns cargo's target directory, which the user may have overridden.
pub(crate) fn target() -> &'static Path {
    static TARGET: LazyLock<PathBuf> = LazyLock::new(|| {
        let metadata = MetadataCommand::new().manifest_path(root().join("Cargo.toml")).no_deps().exec();
        metadata.map_or_else(|_| root().join("target"), |found| found.target_directory.into_std_path_buf())
    });
    &TARGET
}

/// Returns a command for the cargo that started xtask.
pub(crate) fn cargo(args: &[&str]) -> Command {
    program(&std::env::var("CARGO").unwrap_or_else(|_| "cargo".into()), args)
}

/// Makes cargo optimize a debug build, for tests on the real clock and for long simulations. Unlike a separate profile,
/// this variable lets cargo reuse the macros and build scripts of plain `cargo test`. `.ci/run` sets the same variable.
pub(crate) const OPTIMIZED: [(&str, &str); 1] = [("CARGO_PROFILE_DEV_OPT_LEVEL", "1")];

/// Runs a program; anything but exit code 0 is an error.
pub(crate) fn run(command: &mut Command) -> anyhow::Result<()> {
    let status = command.status().with_context(|| format!("starting {command:?}"))?;
    if !status.success() {
        bail!("{command:?} ended with {status}");
    }
    Ok(())
}

pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?} ended with {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8(output.stdout)?)
}

pub(crate) fn on_path(program: &str) -> bool {
    std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join(program).is_file()))
}

/// Runs one named step of a longer command and reports how long it took.
pub(crate) fn step(name: &str, run: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    eprintln!("== {name}");
    let start = Instant::now();
    run()?;
    eprintln!("== {name} ok, {:.0} s", start.elapsed().as_secs_f64());
    Ok(())
}

/// The version of etcd with which the conformance tests compare Metastore.
pub(crate) const ETCD: &str = "3.7.3";

/// Builds `etcd` and `etcdctl` unless they are cached. Returns their directory, or the reason why they are unavailable.
pub(crate) fn etcd(version: &str) -> Result<PathBuf, String> {
    let script = root().join("raft-tests/conformance/get-etcd.sh");
    let cache_dir = root().join("target/conformance");
    let built = output(program("bash", &[]).arg(script).arg(cache_dir).arg(version));
    built.map(|dir| dir.trim().into()).map_err(|error| format!("no etcd {version}: {error:#}"))
}
