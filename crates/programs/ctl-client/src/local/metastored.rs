//! Finds this machine's `metastored`, and runs `metastored restore`.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;

use crate::exit::Failure;

/// The flags that are passed to `metastored restore`.
#[derive(Debug, Args)]
pub struct ReplicaFlags {
    /// Config file of the replica.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a key of the replica's config. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
    /// Amount to add to the snapshot's revision, so that it exceeds any that clients have seen. 0 keeps the revision
    /// and the history of etcd's data [default: 1000000000]
    #[arg(long, value_name = "REVISIONS")]
    bump_revision: Option<i64>,
}

impl ReplicaFlags {
    /// True if a config file or a key is given.
    pub fn names_a_replica(&self) -> bool {
        self.config.is_some() || !self.sets.is_empty()
    }

    /// The replica's config file, if one is given.
    pub fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    /// Builds the `metastored restore` command for a snapshot file, and executes it with `run`.
    pub fn restore<T>(
        &self,
        file: &Path,
        run: impl FnOnce(&mut Command) -> std::io::Result<T>,
    ) -> Result<T, Failure> {
        let program = metastored();
        let mut command = Command::new(&program);
        command.arg("restore").arg(file);
        if let Some(config) = &self.config {
            command.arg("--config").arg(config);
        }
        for set in &self.sets {
            command.args(["--set", set]);
        }
        if let Some(revisions) = self.bump_revision {
            command.args(["--bump-revision", &revisions.to_string()]);
        }
        run(&mut command).map_err(|error| {
            Failure::failed(format!(
                "failed to run {}: {error}; restore the snapshot on a replica's host, where metastored is installed",
                program.display()
            ))
        })
    }
}

/// Returns the `metastored` next to this program, or else the one in `PATH`.
pub fn metastored() -> PathBuf {
    let name = format!("metastored{}", std::env::consts::EXE_SUFFIX);
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(&name));
    beside.filter(|path| path.exists()).unwrap_or_else(|| name.into())
}
