//! Starts a new segment on demand, so that a purge can remove every byte that was logged before.

use super::super::segment::{Segment, file_name};
use super::super::{Wal, WalError};
use super::{Writer, Written};
use crate::disk::OpenMode;

impl Wal {
    /// Closes the current segment, and continues in a new file of `segment_bytes`. The files of all earlier segments
    /// are deleted instead of reused, once their entries are purged.
    ///
    /// Returns false if the disk has no space for the file; the log then continues as before. An error is permanent, as
    /// with [`Wal::sync`].
    pub fn roll_over(&self, segment_bytes: u64) -> Result<bool, WalError> {
        let mut writer = self.writer.lock();
        self.index.read().check_running()?;
        let rolled = writer.roll_over(segment_bytes).inspect_err(|error| self.index.write().stop(error))?;
        Ok(rolled.map(|written| self.index.write().written(&[], written)).is_some())
    }
}

impl Writer {
    fn roll_over(&mut self, segment_bytes: u64) -> Result<Option<Written>, WalError> {
        self.release_spares();
        for live in &mut self.segments {
            live.sums = None;
            // `last` may count truncated entries. Waiting for a purge of those indexes could keep the segment forever.
            live.last = live.last.min(self.durable.last_index);
        }
        let sequence = self.current.sequence() + 1;
        let segment = match self.next_segment(0, segment_bytes) {
            // Once the file has its name, recovery takes it for the end of the log.
            Err(error) if error.is_disk_full() && !self.has_file_of(sequence) => {
                Segment::remove_unfinished(&*self.disk, &self.dir, sequence);
                self.restore_reserve();
                return Ok(None);
            }
            started => started?,
        };
        let unlinked = self.unlink_purged()?;
        Ok(Some(Written {
            segment: sequence,
            offset: self.end,
            bytes: 0,
            new_segment: Some(segment),
            unlinked,
        }))
    }

    fn has_file_of(&self, sequence: u64) -> bool {
        let opened = self.disk.open(&self.dir.join(file_name(sequence)), OpenMode::Read);
        !opened.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
    }
}
