//! Reserves space in the data directory for a checkpoint, when the log and its reserve are on another file system.
//!
//! Without it, a full disk could not take even the small checkpoint that replaces a large one after deletes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_storage::Disk;
use raft_storage::disk::OpenMode;

/// A preallocated file without content. All methods block.
#[derive(Clone)]
pub(crate) struct CheckpointReserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    bytes: u64,
}

impl CheckpointReserve {
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path, bytes: u64) -> Self {
        Self { disk, path: data_dir.join("reserve"), bytes }
    }

    /// The size of the reserve; 0 if it is released.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.disk.open(&self.path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0)
    }

    /// Allocates the whole reserve, or nothing.
    pub(crate) fn allocate(&self) {
        self.release();
        if self
            .disk
            .open(&self.path, OpenMode::CreateNew)
            .and_then(|file| file.preallocate(self.bytes))
            .is_err()
        {
            self.release();
        }
    }

    pub(crate) fn release(&self) {
        // The file may not exist.
        let _ = self.disk.remove_file(&self.path);
    }
}
