//! Moves the log of a restored data directory into its `wal-dir`.
//!
//! The log is copied before it is removed. After a crash, the replica either finds it in the `wal-dir` alone, or
//! refuses to start.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use kv_types::seams::Rng;
use raft_storage::{Disk as _, RealDisk};

use super::Dirs;
use crate::bootstrap::data_dir::LOG_DIR;
use crate::bootstrap::staging::{ROOT, chown_tree};
use crate::error::StartError;

/// The `wal-dir` of a restore, if it has one. Both methods block.
pub struct RestoreWalDir {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl RestoreWalDir {
    /// Fails if `wal_dir` cannot take a new log. Writes nothing. Call it before the data directory is restored.
    pub fn check(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, StartError> {
        let target = Self { data_dir: data_dir.to_owned(), wal_dir: wal_dir.map(Path::to_owned) };
        if let Some(dirs) = target.dirs() {
            dirs.check_usable()?;
            if dirs.has_log()? {
                return Err(
                    dirs.rejected("it contains a Raft log: restore to another directory, or empty this one")
                );
            }
            dirs.check_unused()?;
        }
        Ok(target)
    }

    /// Moves the log out of the restored data directory.
    pub fn take_log(self, rng: &dyn Rng) -> Result<(), StartError> {
        let Some(dirs) = self.dirs() else { return Ok(()) };
        let _lock = dirs.acquire()?;
        dirs.check_unused()?;
        move_log(dirs, rng).map_err(|error| {
            dirs.rejected(format!(
                "failed to move the log here: {error}. Empty it and {}, and restore again",
                dirs.data.display()
            ))
        })
    }

    fn dirs(&self) -> Option<Dirs<'_>> {
        self.wal_dir.as_deref().map(|wal| Dirs { disk: &RealDisk, data: &self.data_dir, wal })
    }
}

fn move_log(dirs: Dirs<'_>, rng: &dyn Rng) -> io::Result<()> {
    let (from, to) = (dirs.data.join(LOG_DIR), dirs.wal.join(LOG_DIR));
    RealDisk.create_dir_all(&to)?;
    for name in RealDisk.list(&from)? {
        fs::copy(from.join(&name), to.join(&name))?;
        File::open(to.join(&name))?.sync_all()?;
    }
    RealDisk.sync_dir(&to)?;
    fs::remove_dir_all(&from)?;
    dirs.write_links(rng.next_u64(), 0)?;
    // If root restored for another user, the data directory already belongs to that user.
    let (own, wanted) = (from.metadata()?, dirs.data.metadata()?);
    if own.uid() == ROOT && wanted.uid() != ROOT {
        for path in [from, to, dirs.wal.join(super::OWNER_FILE), dirs.wal.join("lock")] {
            chown_tree(&path, wanted.uid(), wanted.gid())?;
        }
        chown(dirs.wal, Some(wanted.uid()), Some(wanted.gid()))?;
    }
    Ok(())
}
