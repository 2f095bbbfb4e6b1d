//! Implements `metactl backup`: saves, verifies and restores the store together with the files of its packages.
//!
//! | module | responsibility |
//! |---|---|
//! | `format` | the files of one backup, and their verification |
//! | `directory` | a directory of backups: names, the lock, publishing and retention |
//! | `inventory` | the packages that a snapshot's records name |
//! | `save`, `schedule`, `metrics` | taking backups |
//! | `restore`, `work_dir` | restoring the store, and the packages of one node |

mod directory;
mod format;
mod inventory;
mod metrics;
mod restore;
mod save;
mod schedule;
mod work_dir;

use std::path::{Path, PathBuf};

use clap::Subcommand;

use self::{directory::Entry, restore::Restore, save::Save, schedule::Schedule};
use crate::{
    cli::Globals,
    exit::{CommandResult, OK},
    show,
};

const EXAMPLES: &str = "Examples:
  metactl backup save /var/backups/metastore
  metactl backup schedule /var/backups/metastore --every 1h --keep 24 --listen-metrics 127.0.0.1:9479
  metactl backup list /var/backups/metastore
  metactl backup verify /var/backups/metastore              the newest backup in the directory
  metactl backup restore /var/backups/metastore --config replica.toml --work-dir /var/lib/metastore/work

A backup contains every value, password hash and package file. Only its owner can read it.";

/// Save, verify and restore backups of the store and its packages.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Backup {
    /// Add a backup to a directory while the cluster keeps serving.
    Save(Save),
    /// Save backups at an interval and delete the oldest, until stopped.
    Schedule(Schedule),
    /// List the backups in a directory, without verifying their content.
    List {
        /// Directory of backups.
        directory: PathBuf,
    },
    /// Verify every byte of a backup. Needs no cluster.
    Verify {
        /// A backup, or a directory of backups to verify the newest.
        backup: PathBuf,
    },
    /// Restore a backup into the directories of a stopped replica and of stopped nodes.
    Restore(Restore),
}

impl Backup {
    /// False for the commands that work on local files only.
    pub fn needs_cluster(&self) -> bool {
        matches!(self, Self::Save(_) | Self::Schedule(_))
    }

    pub async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Save(save) => save.run(globals).await,
            Self::Schedule(schedule) => schedule.run(globals).await,
            Self::List { directory } => list(globals, &directory),
            Self::Verify { backup } => {
                let backup = directory::resolve(&backup)?;
                format::verify(&backup)?.print(globals, &backup, "is intact")?;
                Ok(OK)
            }
            Self::Restore(restore) => restore.run(globals),
        }
    }
}

fn list(globals: &Globals, directory: &Path) -> CommandResult {
    let (mut objects, mut rows) = (Vec::new(), Vec::new());
    for Entry { path, name, index } in directory::entries(directory)? {
        let index = match index {
            Ok(index) => index,
            Err(failure) => {
                eprintln!("warning: {}", show::one_line(&failure.to_string()));
                continue;
            }
        };
        objects.push(index.to_json(&path));
        rows.push(vec![
            name,
            show::age(index.created_ms),
            if index.scheduled { "schedule" } else { "save" }.to_owned(),
            index.store.cluster_id.clone(),
            index.store.revision.to_string(),
            index.packages.len().to_string(),
            index.missing.len().to_string(),
            show::size(index.snapshot_bytes.saturating_add(index.package_bytes)),
        ]);
    }
    let columns = ["backup", "age", "by", "cluster", "revision", "packages", "missing", "size"];
    show::rows(globals, &objects, &columns, &rows)
}
