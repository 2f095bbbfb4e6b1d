//! Writes each batch with one write and one sync, and starts a new segment when the batch does not fit.

mod roll;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kv_types::controls::{Control, active};

use super::format::{LogState, Record, SEGMENT_HEADER_BYTES, SegmentHeader, encode_record};
use super::segment::{Reserve, Segment, Spare, remove};
use super::stale_sectors::{SECTOR_BYTES, SectorSums, StaleSectors};
use super::watermark::End;
use super::{WalError, WalOptions, WalUsage};
use crate::disk::{Appender, Disk};

/// Maximum number of spare files. One checkpoint frees about this many while the state is small.
const MAX_SPARES: usize = 2;
/// The kernel's page size.
const PAGE_BYTES: u64 = 4096;

pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: WalOptions,
    current: Arc<Segment>,
    /// The offset of the next record.
    end: u64,
    /// The segment's blocks are written up to this offset. Beyond `end`, they hold zeros.
    prewritten_end: u64,
    /// The log's state according to the durable records.
    durable: LogState,
    /// Segments in order; the last is the current one.
    segments: VecDeque<LiveSegment>,
    /// Files of purged segments, kept for reuse.
    spares: Vec<Spare>,
    /// True if files may be reused. See [`Writer::reuse_segments`].
    reuses: bool,
    reserve: Reserve,
    buffer: Vec<u8>,
    /// The direct I/O appender of the current segment, if its file system supports one.
    appender: Option<Box<dyn Appender>>,
}

/// A segment that is part of the log, with the data that is needed to purge and reuse it.
pub(crate) struct LiveSegment {
    pub segment: Arc<Segment>,
    /// The highest entry index in the segment.
    pub last: Option<u64>,
    /// The checksums of its sectors. `None` if an earlier process wrote part of it, which prevents reuse.
    pub sums: Option<SectorSums>,
}

/// The result of writing a batch.
pub(crate) struct Written {
    pub segment: u64,
    /// The offset of the batch's first record.
    pub offset: u64,
    pub bytes: usize,
    pub new_segment: Option<Arc<Segment>>,
    pub unlinked: Vec<u64>,
}

impl Writer {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
        current: Arc<Segment>,
        durable: LogState,
    ) -> Self {
        let end = SEGMENT_HEADER_BYTES as u64;
        let prewritten_end = end + options.prewrite_bytes;
        let sums = SectorSums::of_zeros(current.len);
        let segments = VecDeque::from([LiveSegment { segment: Arc::clone(&current), last: None, sums }]);
        let mut reserve = Reserve::new(dir, options.segment_bytes);
        reserve.allocate(&*disk);
        let (dir, buffer) = (dir.to_owned(), Vec::new());
        let (spares, reuses) = (Vec::new(), false);
        let appender = current.file.appender();
        Self {
            disk,
            dir,
            options,
            current,
            end,
            prewritten_end,
            durable,
            segments,
            spares,
            reuses,
            reserve,
            buffer,
            appender,
        }
    }

    /// Enables the reuse of purged segment files.
    pub(crate) fn reuse_segments(&mut self) {
        self.reuses = true;
    }

    pub(crate) fn salts(&self) -> Vec<u64> {
        self.segments.iter().map(|live| live.segment.header.salt).collect()
    }

    pub(crate) fn usage(&self) -> WalUsage {
        let closed = self.segments.iter().take(self.segments.len().saturating_sub(1));
        WalUsage {
            spare_bytes: self.spares.len() as u64 * self.options.segment_bytes,
            reserve_bytes: self.reserve.held_bytes(),
            writable_bytes: self.current.len.saturating_sub(self.end),
            closed: closed.map(|live| (live.last, live.segment.len)).collect(),
        }
    }

    pub(crate) fn release_spares(&mut self) {
        for spare in self.spares.drain(..) {
            spare.delete(&*self.disk);
        }
    }

    pub(crate) fn release_reserve(&mut self) {
        self.reserve.release(&*self.disk);
    }

    pub(crate) fn restore_reserve(&mut self) {
        self.reserve.allocate(&*self.disk);
    }

    /// Returns the log's state according to the durable records.
    pub(crate) fn durable(&self) -> &LogState {
        &self.durable
    }

    /// Returns where the durable records end.
    pub(crate) fn end(&self) -> End {
        End { segment: self.current.sequence(), offset: self.end, len: self.current.len }
    }

    pub(crate) fn disk_and_dir(&self) -> (Arc<dyn Disk>, PathBuf) {
        (Arc::clone(&self.disk), self.dir.clone())
    }

    /// Continues a recovered log, whose last segment ends at `end`.
    pub(crate) fn resume(&mut self, segments: Vec<LiveSegment>, end: u64) {
        self.segments = segments.into();
        self.end = end;
        self.prewritten_end = end;
    }

    /// Writes and syncs a batch. After an error, the log must not be written again.
    pub(crate) fn write(&mut self, batch: &[Record]) -> Result<Written, WalError> {
        let bytes: usize = batch.iter().map(Record::encoded_len).sum();
        let fits = self.end + bytes as u64 <= self.current.len;
        let new_segment =
            if fits { None } else { Some(self.next_segment(bytes as u64, self.options.segment_bytes)?) };
        self.write_and_sync(batch)?;
        let offset = self.end;
        self.end += bytes as u64;
        for record in batch {
            self.durable.apply(record);
            if let (Record::Entry { position, .. }, Some(live)) = (record, self.segments.back_mut()) {
                live.last = live.last.max(Some(position.index));
            }
        }
        let unlinked = self.unlink_purged()?;
        Ok(Written { segment: self.current.sequence(), offset, bytes, new_segment, unlinked })
    }

    fn write_and_sync(&mut self, batch: &[Record]) -> Result<(), WalError> {
        let segment = Arc::clone(&self.current);
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        for record in batch {
            encode_record(record, segment.salt_crc, self.end as usize, &mut buffer);
        }
        let end = self.end + buffer.len() as u64;
        if end > self.prewritten_end {
            let padded_end = match segment.header.stale.sectors {
                0 => end + self.options.prewrite_bytes,
                _ if self.appender.is_some() => end.next_multiple_of(SECTOR_BYTES as u64),
                // Write whole pages, or the kernel would have to read the rest of a partly written one.
                _ => end.next_multiple_of(page_bytes(&self.options)),
            };
            let padded_end = padded_end.min(segment.len).max(end);
            buffer.resize((padded_end - self.end) as usize, 0);
            self.prewritten_end = padded_end;
        }
        if let Some(sums) = self.segments.back_mut().and_then(|live| live.sums.as_mut()) {
            sums.record_write(self.end as usize, &buffer, end as usize);
        }
        self.append(&buffer, self.end, end).map_err(|e| WalError::io("write", &segment.path, e))?;
        // Injected bug: report success without syncing.
        if !active(Control::SkippedFsync) {
            segment.file.sync_data().map_err(|e| WalError::io("sync", &segment.path, e))?;
        }
        // Free an unusually large buffer instead of reusing it.
        if buffer.capacity() <= 8 << 20 {
            self.buffer = buffer;
        }
        Ok(())
    }

    /// Zero-fills the next part of the segment if its file is new. Returns true if more remains.
    pub(crate) fn prewrite(&mut self) -> Result<bool, WalError> {
        let segment = Arc::clone(&self.current);
        // The page that holds the end of the records is already written.
        let from = self.prewritten_end.next_multiple_of(page_bytes(&self.options));
        let until = (from + self.options.prewrite_bytes).min(segment.len);
        if segment.header.stale.sectors > 0 || until <= from {
            return Ok(false);
        }
        let zeros = vec![0; (until - from) as usize];
        if self.append(&zeros, from, from).is_err() {
            // For example, the disk is full and cannot preallocate. No record is affected, and the next batch will
            // report the error.
            return Ok(false);
        }
        segment.file.sync_data().map_err(|e| WalError::io("sync", &segment.path, e))?;
        self.prewritten_end = until;
        Ok(until < segment.len)
    }

    /// Replaces the appender until the next segment starts.
    #[cfg(test)]
    pub(crate) fn write_with(&mut self, appender: Box<dyn Appender>) {
        self.appender = Some(appender);
    }

    fn append(&mut self, bytes: &[u8], offset: u64, end: u64) -> io::Result<()> {
        if let Some(appender) = &mut self.appender {
            match appender.append(bytes, offset, end) {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.appender = None,
                result => return result,
            }
        }
        self.current.file.write_all_at(bytes, offset)
    }

    /// Starts the next segment, with space for the batch. The current segment is already fully synced.
    fn next_segment(&mut self, batch_bytes: u64, min_len: u64) -> Result<Arc<Segment>, WalError> {
        let sequence = self.current.sequence() + 1;
        let header = SegmentHeader {
            sequence,
            // Each segment has its own salt, so that the stale records of a reused file are invalid.
            salt: self.options.salt ^ sequence,
            previous_end: self.end,
            before: self.durable,
            stale: StaleSectors::default(),
        };
        let (segment, sums) = match self.reuse_spare(header, batch_bytes)? {
            Some((segment, sums)) => (segment, Some(sums)),
            None => {
                let segment =
                    self.new_file(header, min_len.max(SEGMENT_HEADER_BYTES as u64 + batch_bytes))?;
                let sums = SectorSums::of_zeros(segment.len);
                (segment, sums)
            }
        };
        self.reserve.allocate(&*self.disk);
        let segment = Arc::new(segment);
        self.current = Arc::clone(&segment);
        self.appender = segment.file.appender();
        self.end = segment.start();
        self.prewritten_end = match segment.header.stale.sectors {
            0 => (self.end + self.options.prewrite_bytes).min(segment.len),
            _ => self.end,
        };
        self.segments.push_back(LiveSegment { segment: Arc::clone(&segment), last: None, sums });
        Ok(segment)
    }

    /// Reuses a spare file, if the newest one is large enough for the batch.
    fn reuse_spare(
        &mut self,
        header: SegmentHeader,
        batch_bytes: u64,
    ) -> Result<Option<(Segment, SectorSums)>, WalError> {
        match self.spares.pop_if(|spare| batch_bytes <= spare.capacity()) {
            Some(spare) => spare.reuse(&*self.disk, &self.dir, header),
            None => Ok(None),
        }
    }

    fn new_file(&mut self, header: SegmentHeader, len: u64) -> Result<Segment, WalError> {
        let create = || Segment::create(&*self.disk, &self.dir, header, len, self.options.prewrite_bytes);
        match create() {
            Err(error) if error.is_disk_full() && self.reserve.release(&*self.disk) => {
                Segment::remove_unfinished(&*self.disk, &self.dir, header.sequence);
                create()
            }
            other => other,
        }
    }

    /// Removes the segments whose entries are all durably purged. It removes the oldest first and syncs the directory
    /// after each, so that a power failure cannot leave a gap.
    fn unlink_purged(&mut self) -> Result<Vec<u64>, WalError> {
        let purged = self.durable.purged.map(|purged| purged.index);
        let mut unlinked = Vec::new();
        while self.segments.len() > 1
            && self.segments.front().is_some_and(|live| live.last <= purged)
            && let Some(LiveSegment { segment, sums, .. }) = self.segments.pop_front()
        {
            unlinked.push(segment.sequence());
            let is_standard_size = segment.len == self.options.segment_bytes;
            match sums.filter(|_| self.reuses && is_standard_size && self.spares.len() < MAX_SPARES) {
                Some(sums) => self.spares.push(Spare::retire(&*self.disk, segment, sums)?),
                None => remove(&*self.disk, &segment.path)?,
            }
            self.disk.sync_dir(&self.dir).map_err(|e| WalError::io("sync directory", &self.dir, e))?;
        }
        Ok(unlinked)
    }
}

/// Returns the unit to which writes are padded: a page, or less if `prewrite_bytes` is smaller.
fn page_bytes(options: &WalOptions) -> u64 {
    options.prewrite_bytes.clamp(SECTOR_BYTES as u64, PAGE_BYTES).next_power_of_two()
}
