//! Reports the disk space that the log occupies, and how much of it can be freed.

/// The log's disk usage at one moment, in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WalUsage {
    /// Files of purged segments that are kept for reuse.
    pub spare_bytes: u64,
    /// The reserve for a full disk; 0 if it was used or released.
    pub reserve_bytes: u64,
    /// Space left for records in the current segment.
    pub writable_bytes: u64,
    /// Highest entry index and file size of each segment before the current one, oldest first.
    pub(super) closed: Vec<(Option<u64>, u64)>,
}

impl WalUsage {
    /// Size of the segments that a purge up to and including `index` removes.
    pub fn freed_by_purge(&self, index: u64) -> u64 {
        self.closed.iter().take_while(|(last, _)| *last <= Some(index)).map(|(_, bytes)| bytes).sum()
    }
}
