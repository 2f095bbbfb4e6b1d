//! Measures whether the disk has space for the next checkpoint and for the log's growth until then.
//!
//! The log cannot be purged without a checkpoint. If the log has a file system of its own, both are measured, and the
//! one with less to spare is reported.

use std::path::PathBuf;
use std::sync::Arc;

use raft_storage::wal::WalUsage;
use raft_storage::{Disk, Wal};

use super::checkpoint_reserve::CheckpointReserve;
use crate::checkpoint::store::Checkpoints;
use crate::seams::workers::{Workers, blocking};
use crate::state::State;

/// Bytes that a checkpoint stores for each live key beside the key and its value.
const KEY_OVERHEAD: u64 = 64;

/// Free and required space on a replica's disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Available to the replica. Includes the log's spare files and excludes its reserve.
    pub free: u64,
    /// Space that the next checkpoint and the log's growth until then may need.
    pub needed: u64,
}

impl DiskSpace {
    /// True below the level at which a raised alarm is cleared at once.
    pub(crate) fn is_low(self) -> bool {
        self.free <= self.needed + self.needed / 10
    }
}

/// The measurements behind a [`DiskSpace`], in bytes.
#[derive(Debug, Clone)]
pub(crate) struct DiskUsage {
    /// Free space as the file system of the data directory reports it.
    pub(crate) unallocated: u64,
    /// Estimated space that the next checkpoint takes, without merges.
    pub(crate) checkpoint: u64,
    /// Size of a log segment, and of the log's reserve.
    pub(crate) segment: u64,
    pub(crate) log: WalUsage,
    /// Present if the log is on another file system.
    pub(crate) split: Option<SplitUsage>,
}

/// The further measurements of a replica with two file systems, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SplitUsage {
    /// Free space as the file system of the log reports it.
    pub(crate) log_unallocated: u64,
    /// Size of the [`CheckpointReserve`].
    pub(crate) reserve: u64,
}

impl DiskUsage {
    /// The free space without which the next checkpoint is not attempted. Its files are larger than the records in them.
    pub(crate) fn needed_to_write(&self) -> u64 {
        self.checkpoint + self.checkpoint / 8 + self.segment / 16
    }

    /// The space on the file system that has less to spare.
    pub(crate) fn space(&self) -> DiskSpace {
        let spare = |space: &DiskSpace| i128::from(space.free) - i128::from(space.needed);
        let data = self.data_space();
        self.log_space().filter(|log| spare(log) < spare(&data)).unwrap_or(data)
    }

    /// The space on the file system of the data directory.
    pub(crate) fn data_space(&self) -> DiskSpace {
        let held = self.split.map_or(self.log.spare_bytes + self.log.reserve_bytes, |split| split.reserve);
        DiskSpace { free: self.free(self.unallocated, held), needed: self.segment + self.checkpoint }
    }

    /// The space on the file system of the log, if that is another one.
    pub(crate) fn log_space(&self) -> Option<DiskSpace> {
        let held = self.log.spare_bytes + self.log.reserve_bytes;
        self.split
            .map(|split| DiskSpace { free: self.free(split.log_unallocated, held), needed: self.segment })
    }

    /// Free space as the file system of the log reports it.
    pub(crate) fn log_unallocated(&self) -> u64 {
        self.split.map_or(self.unallocated, |split| split.log_unallocated)
    }

    fn free(&self, unallocated: u64, held: u64) -> u64 {
        unallocated.saturating_add(held).saturating_sub(self.segment)
    }
}

/// Measures the space on the disks of the data directory and the log.
pub(crate) struct DiskSpaceMonitor {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) state: Arc<State>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) segment_bytes: u64,
    /// The `wal-dir`, if it is on another file system.
    pub(crate) log_disk: Option<PathBuf>,
}

impl DiskSpaceMonitor {
    /// Returns the current space, or `None` if the system does not report it.
    pub(crate) async fn measure(&self) -> Option<DiskSpace> {
        self.usage().await.map(|usage| usage.space())
    }

    /// Returns the current usage, or `None` if the system does not report free space.
    pub(crate) async fn usage(&self) -> Option<DiskUsage> {
        let (disk, dir, wal) = (self.disk.clone(), self.dir.clone(), self.wal.clone());
        let split = self.log_disk.clone().map(|log_dir| (log_dir, self.checkpoint_reserve()));
        let measure = move || {
            // A file system that does not report its space must not hide a shortage on the other one.
            let split = split.map(|(log_dir, reserve)| SplitUsage {
                log_unallocated: disk.free_bytes(&log_dir).unwrap_or(u64::MAX),
                reserve: reserve.held_bytes(),
            });
            (wal.usage(), disk.free_bytes(&dir).ok().or(split.map(|_| u64::MAX)), split)
        };
        let (log, unallocated, split) = blocking(&*self.workers, measure).await.ok()?;
        let (whole, unsaved) = {
            let core = self.state.core.read();
            (core.live_bytes() + core.history_bytes() + core.key_count() * KEY_OVERHEAD, core.unsaved())
        };
        let generation = self.checkpoints.newest().map_or(0, |newest| newest.bytes);
        let checkpoint = if unsaved.is_increment {
            unsaved.added.min(whole) + generation
        } else {
            whole.saturating_sub(self.checkpoints.stored_value_bytes())
        };
        Some(DiskUsage { unallocated: unallocated?, checkpoint, segment: self.segment_bytes, log, split })
    }

    /// The reserve in the data directory. It is allocated only if the log is on another file system.
    pub(crate) fn checkpoint_reserve(&self) -> CheckpointReserve {
        CheckpointReserve::new(self.disk.clone(), &self.dir, self.segment_bytes)
    }
}
