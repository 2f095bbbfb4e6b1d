//! Measures whether the disk has space for the next checkpoint and for the log's growth until then.
//!
//! The log cannot be purged without a checkpoint.

use std::path::PathBuf;
use std::sync::Arc;

use meta_store::wal::WalUsage;
use meta_store::{Disk, Wal};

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

/// The measurements behind a [`DiskSpace`], in bytes.
#[derive(Debug, Clone)]
pub(crate) struct DiskUsage {
    /// Free space as the file system reports it.
    pub(crate) unallocated: u64,
    /// Estimated size of a checkpoint of the current state.
    pub(crate) checkpoint: u64,
    /// Size of a log segment, and of the log's reserve.
    pub(crate) segment: u64,
    pub(crate) log: WalUsage,
}

impl DiskUsage {
    pub(crate) fn space(&self) -> DiskSpace {
        let held = self.log.spare_bytes + self.log.reserve_bytes;
        let free = self.unallocated.saturating_add(held).saturating_sub(self.segment);
        DiskSpace { free, needed: self.segment + self.checkpoint }
    }
}

/// Measures the space on the disk of the data directory.
pub(crate) struct DiskSpaceMonitor {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) state: Arc<State>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) segment_bytes: u64,
}

impl DiskSpaceMonitor {
    /// Returns the current space, or `None` if the system does not report it.
    pub(crate) async fn measure(&self) -> Option<DiskSpace> {
        self.usage().await.map(|usage| usage.space())
    }

    /// Returns the current usage, or `None` if the system does not report free space.
    pub(crate) async fn usage(&self) -> Option<DiskUsage> {
        let (disk, dir, wal) = (self.disk.clone(), self.dir.clone(), self.wal.clone());
        let measure = move || (wal.usage(), disk.free_bytes(&dir));
        let (log, unallocated) = blocking(&*self.workers, measure).await.ok()?;
        let checkpoint = {
            let core = self.state.core.read();
            core.live_bytes() + core.history_bytes() + core.key_count() * KEY_OVERHEAD
        };
        Some(DiskUsage { unallocated: unallocated.ok()?, checkpoint, segment: self.segment_bytes, log })
    }
}
