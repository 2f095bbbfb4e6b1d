//! Ties a log directory outside the data directory (`wal-dir`) to its data directory.
//!
//! ```text
//!  data directory:  lock  identity  checkpoints/  log (a file)
//!  wal-dir:         lock  owner     log/
//! ```
//!
//! The files `log` and `owner` each hold a [`Link`] with the same random id. `log` has the name of the directory that
//! it replaces, so a binary that knows no `wal-dir` fails instead of creating an empty log.
//!
//! `owner` is written first, and both are durable before a new log is created. A crash in between leaves an `owner`
//! that has counted no start, which the next start replaces. Every start then counts itself in both files, so a copy
//! of the log that has missed a start is rejected, such as one that an unmounted disk uncovers.
//!
//! An older copy of both directories is not detected, and may help to elect a leader that lacks acknowledged writes. A
//! replica that has those writes stops if the leader sends an entry of another term in their place. With equal terms, it
//! stops only when state hashes are compared. A checkpoint from the leader replaces the writes without an error.

pub(crate) mod restore;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kv_types::codec;
use kv_types::seams::Rng;
use raft_storage::disk::{read_file, replace_file};
use raft_storage::{DirectoryLock, Disk, IdentityError, Wal};
use serde::{Deserialize, Serialize};

use super::data_dir::{CHECKPOINT_DIR, LOG_DIR, TABLE_DIR};
use crate::error::StartError;

const OWNER_FILE: &str = "owner";
const VERSION: u16 = 1;
const MAX_LINK_BYTES: u64 = 64 << 10;
/// The last resort in errors about a log that cannot be found.
const IF_LOST: &str =
    "If the log is lost, remove the member from the cluster and re-add it with empty directories";

/// One end of the tie between the two directories. Stored in this form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Link {
    id: u64,
    /// The number of starts with both directories.
    starts: u64,
    /// The path of the other directory at the last start. Only for error messages: either directory may move.
    other_dir: String,
}

/// A data directory and its `wal-dir`. All methods block.
#[derive(Clone, Copy)]
pub(super) struct Dirs<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) data: &'a Path,
    pub(super) wal: &'a Path,
}

/// A `wal-dir` that is locked and may be opened.
pub(super) struct Locked {
    lock: DirectoryLock,
    /// `None` for a log that an operator has moved here, until it is verified.
    owner: Option<Link>,
}

/// Fails if the data directory's log is in a `wal-dir`. For a start without one.
pub(super) fn check_not_needed(disk: &dyn Disk, data: &Path) -> Result<(), StartError> {
    if disk.list(&data.join(LOG_DIR)).is_ok() {
        return Ok(());
    }
    let Some(Link { other_dir, .. }) = read_link(disk, data, LOG_DIR)? else { return Ok(()) };
    Err(StartError::Identity(format!(
        "data directory {} keeps its Raft log in {other_dir}, but wal-dir is not set: set it to that directory",
        data.display()
    )))
}

/// Returns the `wal-dir` with which the data directory was last started, if it has one.
pub(super) fn last_used(disk: &dyn Disk, data: &Path) -> Result<Option<PathBuf>, StartError> {
    if disk.list(&data.join(LOG_DIR)).is_ok() {
        return Ok(None);
    }
    Ok(read_link(disk, data, LOG_DIR)?.map(|link| link.other_dir.into()))
}

/// True if the links of both directories are readable, and do not belong together.
pub(super) fn is_foreign(disk: &dyn Disk, data: &Path, wal: &Path) -> bool {
    let links = (read_link(disk, data, LOG_DIR), read_link(disk, wal, OWNER_FILE));
    matches!(links, (Ok(Some(expected)), Ok(Some(owner))) if expected.id != owner.id)
}

impl Dirs<'_> {
    /// Verifies that the directories belong together, and locks the `wal-dir`. Ties them if both are new.
    pub(super) fn lock(self, is_member: bool, rng: &dyn Rng) -> Result<Locked, StartError> {
        self.check_usable()?;
        let local = self.data.join(LOG_DIR);
        if self.disk.list(&local).is_ok() {
            return Err(self.rejected(format!(
                "the Raft log is in the data directory. Unset wal-dir, or move the directory {} into it",
                local.display()
            )));
        }
        let expected = read_link(self.disk, self.data, LOG_DIR)?;
        // Checked before the lock is taken, which would create files below a mount point.
        let is_missing = match &expected {
            Some(_) => !self.names()?.iter().any(|name| name == OWNER_FILE),
            None => false,
        };
        if is_missing || (is_member && !self.has_log()?) {
            let was =
                expected.map(|link| format!(", which was last in {}", link.other_dir)).unwrap_or_default();
            return Err(self.rejected(format!(
                "it does not contain the Raft log of data directory {}{was}. Mount its disk, or correct wal-dir. \
                 {IF_LOST}",
                self.data.display()
            )));
        }
        let lock = self.acquire()?;
        let owner = match (expected, read_link(self.disk, self.wal, OWNER_FILE)?) {
            (Some(expected), Some(owner)) if owner.id == expected.id => {
                if owner.starts < expected.starts {
                    return Err(self.rejected(format!(
                        "it contains an outdated copy of the Raft log, which was last in {}. Mount its disk, or \
                         correct wal-dir. {IF_LOST}",
                        expected.other_dir
                    )));
                }
                Some(owner)
            }
            (Some(_), owner) => return Err(self.foreign(owner)),
            (None, Some(owner)) if is_member && owner.starts > 0 => return Err(self.foreign(Some(owner))),
            (None, _) if is_member => None,
            (None, _) => {
                self.check_unused()?;
                Some(self.tie(rng)?)
            }
        };
        Ok(Locked { lock, owner })
    }

    /// Counts a start, once the log is known to be this member's. Returns the lock.
    pub(super) fn record_start(self, locked: Locked, rng: &dyn Rng) -> Result<DirectoryLock, StartError> {
        let Link { id, starts, .. } = locked.owner.map_or_else(|| self.tie(rng), Ok)?;
        match self.write_links(id, starts + 1) {
            Ok(_) => {}
            // A replica must start on a full disk, because only a running one can free space.
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                tracing::warn!(%error, "failed to record this start in wal-dir and the data directory");
            }
            Err(error) => return Err(self.rejected(error)),
        }
        Ok(locked.lock)
    }

    /// Returns the `wal-dir` if it is on another file system than the data directory.
    pub(super) fn separate_disk(self) -> Result<Option<PathBuf>, StartError> {
        let device = |dir| self.disk.device(dir).map_err(|error| self.rejected(error));
        Ok((device(self.wal)? != device(self.data)?).then(|| self.wal.to_owned()))
    }

    /// Rejects a `wal-dir` that overlaps with the files of a data directory or of etcd.
    fn check_usable(self) -> Result<(), StartError> {
        let (data, wal) = (absolute(self.data), absolute(self.wal));
        if wal == data
            || [LOG_DIR, CHECKPOINT_DIR, TABLE_DIR].iter().any(|own| wal.starts_with(data.join(own)))
        {
            return Err(self.rejected("the data directory uses this path; choose another directory"));
        }
        let names = self.names()?;
        if names.iter().any(|name| Path::new(name).extension().is_some_and(|it| it == "wal")) {
            return Err(
                self.rejected("it contains etcd's WAL, which cannot be used; choose an empty directory")
            );
        }
        if names.iter().any(|name| name == "identity") {
            return Err(self.rejected("it is a replica's data directory; choose another directory"));
        }
        if Wal::exists(self.disk, self.wal).map_err(|error| self.rejected(error))? {
            return Err(self
                .rejected(format!("it contains log segments, which belong in its subdirectory {LOG_DIR}")));
        }
        Ok(())
    }

    /// Rejects a `wal-dir` that cannot take a new log.
    fn check_unused(self) -> Result<(), StartError> {
        if self.has_log()? {
            let owner = read_link(self.disk, self.wal, OWNER_FILE)?;
            let of = owner.map(|owner| format!(" of data directory {}", owner.other_dir)).unwrap_or_default();
            return Err(self.rejected(format!(
                "it contains the Raft log{of}, but data directory {} is empty. Mount or correct data-dir, or give each \
                 replica its own wal-dir. To start over as a new member, empty both directories",
                self.data.display()
            )));
        }
        match self.disk.list(&self.wal.join(LOG_DIR)) {
            Ok(names) if !names.is_empty() => {
                Err(self.rejected(format!("its subdirectory {LOG_DIR} is not empty")))
            }
            _ => Ok(()),
        }
    }

    fn acquire(self) -> Result<DirectoryLock, StartError> {
        DirectoryLock::acquire(self.disk, self.wal).map_err(|error| match error {
            IdentityError::Locked(_) => self.rejected("it is in use; give each replica its own wal-dir"),
            other => self.rejected(other),
        })
    }

    fn tie(self, rng: &dyn Rng) -> Result<Link, StartError> {
        self.write_links(rng.next_u64(), 0).map_err(|error| self.rejected(error))
    }

    /// Writes both ends durably, and returns the one in the `wal-dir`.
    fn write_links(self, id: u64, starts: u64) -> io::Result<Link> {
        let write = |dir, name, other| -> io::Result<Link> {
            let link = Link { id, starts, other_dir: absolute(other).display().to_string() };
            replace_file(self.disk, dir, name, &codec::encode(VERSION, &link).map_err(io::Error::other)?)?;
            Ok(link)
        };
        let owner = write(self.wal, OWNER_FILE, self.data)?;
        write(self.data, LOG_DIR, self.wal)?;
        Ok(owner)
    }

    fn has_log(self) -> Result<bool, StartError> {
        Wal::exists(self.disk, &self.wal.join(LOG_DIR)).map_err(|error| self.rejected(error))
    }

    /// The names in the `wal-dir`; none if it does not exist.
    fn names(self) -> Result<Vec<String>, StartError> {
        match self.disk.list(self.wal) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            names => names.map_err(|error| self.rejected(error)),
        }
    }

    fn foreign(self, owner: Option<Link>) -> StartError {
        let at = owner.map(|owner| format!(", which was last at {}", owner.other_dir)).unwrap_or_default();
        self.rejected(format!(
            "it belongs to another data directory{at}. Set wal-dir to the one of {}. {IF_LOST}",
            self.data.display()
        ))
    }

    fn rejected(self, why: impl Display) -> StartError {
        StartError::Identity(format!("wal-dir {}: {why}", self.wal.display()))
    }
}

fn read_link(disk: &dyn Disk, dir: &Path, name: &str) -> Result<Option<Link>, StartError> {
    let path = dir.join(name);
    let link = match read_file(disk, &path, MAX_LINK_BYTES) {
        Ok(bytes) => codec::decode(VERSION, &bytes).map_err(io::Error::other),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => Err(error),
    };
    link.map(Some)
        .map_err(|error| StartError::Identity(format!("failed to read {}: {error}", path.display())))
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
