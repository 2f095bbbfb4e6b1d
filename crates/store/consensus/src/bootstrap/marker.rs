//! Keeps facts across restarts as empty files in the data directory.

use std::io;
use std::path::Path;

use raft_storage::Disk;
use raft_storage::disk::OpenMode;

/// The name of a file whose existence is the fact.
#[derive(Clone, Copy)]
pub(crate) struct Marker(&'static str);

impl Marker {
    /// `force-new-cluster` has taken effect since the option was set.
    pub(crate) const FORCED: Self = Self("forced");
    /// The state has differed from the majority's, and has not been proven equal since.
    pub(crate) const DIVERGED: Self = Self("diverged");
    /// A recovery has replaced this replica, and its cluster has a successor.
    pub(crate) const REPLACED: Self = Self("replaced");

    pub(crate) fn exists(self, disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
        Ok(self.is_among(&disk.list(dir)?))
    }

    pub(crate) fn is_among(self, files: &[String]) -> bool {
        files.iter().any(|name| name == self.0)
    }

    /// Durably creates the file, unless it exists.
    pub(crate) fn create(self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        if self.exists(disk, dir)? {
            return Ok(());
        }
        disk.open(&dir.join(self.0), OpenMode::CreateNew)?;
        disk.sync_dir(dir)
    }

    /// Durably removes the file, if it exists.
    pub(crate) fn remove(self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        if !self.exists(disk, dir)? {
            return Ok(());
        }
        disk.remove_file(&dir.join(self.0))?;
        disk.sync_dir(dir)
    }
}
