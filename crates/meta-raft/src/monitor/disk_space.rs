//! Measures whether the disk has space for the next checkpoint and for the log's growth until then.
//!
//! The log cannot be purged without a checkpoint.

use std::path::PathBuf;
use std::sync::Arc;

use meta_store::Disk;

use crate::seams::workers::{Workers, blocking};
use crate::state::State;

/// Free and required space on a replica's disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// That can be written.
    pub free: u64,
    /// That the next checkpoint and the log meanwhile may take.
    pub needed: u64,
}

/// Measures the space on the disk of the data directory.
pub(crate) struct DiskSpaceMonitor {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) state: Arc<State>,
    pub(crate) segment_bytes: u64,
}

impl DiskSpaceMonitor {
    /// Returns the current space, or `None` if the system does not report it.
    pub(crate) async fn measure(&self) -> Option<DiskSpace> {
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        let free = blocking(&*self.workers, move || disk.free_bytes(&dir)).await.ok()?.ok()?;
        let state = {
            let core = self.state.core.read();
            core.live_bytes() + core.history_bytes()
        };
        Some(DiskSpace { free, needed: self.segment_bytes + state })
    }
}
