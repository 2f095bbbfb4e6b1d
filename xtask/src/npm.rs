//! Runs the npm scripts that lint and test the web console.

use std::fs::{self, File};
use std::process::Command;

use anyhow::ensure;

use crate::tools;

const DIRECTORY: &str = "crates/clients/dispatcher/console";

/// Installs the locked packages, and returns the command that runs the npm script `name`.
pub(crate) fn script(name: &str) -> anyhow::Result<Command> {
    install()?;
    Ok(npm(&["run", "--silent", name]))
}

/// Installs the packages of the lock file, unless they are already installed.
pub(crate) fn install() -> anyhow::Result<()> {
    ensure!(
        tools::on_path("npm"),
        "npm is needed to check the console's scripts: install Node.js 26 or newer"
    );
    let directory = tools::root().join(DIRECTORY);
    let manifest = File::open(directory.join("package.json"))?;
    manifest.lock()?; // The linters and the browser test may call this function at the same time.
    let (lock_file, installed) =
        (directory.join("package-lock.json"), directory.join("node_modules/installed.json"));
    if fs::read(&installed).ok() != Some(fs::read(&lock_file)?) {
        tools::run(&mut npm(&["ci", "--no-audit", "--no-fund", "--ignore-scripts"]))?;
        fs::copy(lock_file, installed)?; // Records which `package-lock.json` is installed.
    }
    Ok(())
}

fn npm(args: &[&str]) -> Command {
    let mut command = tools::program("npm", args);
    command.current_dir(tools::root().join(DIRECTORY));
    command
}
