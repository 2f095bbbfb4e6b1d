//! Records how far the log reached, in a file outside it. A log that was cut short, deleted or replaced by an older copy
//! looks intact by itself.
//!
//! ```text
//! one sector = "METAMARK" | crc32c u32 of the rest | segment u64 | end u64 | segment length u64
//!              | vote | last position | refill: present u8, position | zeros
//! ```
//!
//! The position is written after each sync of the log, so it is never ahead of an undamaged log. The file has a sync of
//! its own only for a new vote or segment. After a power failure, its position is therefore a lower bound, and it has every
//! vote that was acknowledged. A vote may reach this file before the log, which then takes it from here.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{Reader, Writer, u32_at};
use super::stale_sectors::SECTOR_BYTES;
use super::{Position, Vote, Wal, WalError};
use crate::disk::{Disk, DiskFile, OpenMode, read_file, replace_file};

const FILE: &str = "watermark";
const MAGIC: [u8; 8] = *b"METAMARK";
const FIELDS_OFFSET: usize = MAGIC.len() + 4;

/// States that the log may lack entries that this replica has acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Refill {
    /// The log is known to have reached this entry. It may have reached further.
    pub reached: Option<Position>,
}

/// The end of the log's records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct End {
    pub segment: u64,
    pub offset: u64,
    /// The length of the segment's file.
    pub len: u64,
}

/// The contents of the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub end: End,
    pub vote: Option<Vote>,
    pub last: Option<Position>,
    pub refill: Option<Refill>,
}

impl Mark {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SECTOR_BYTES);
        out.extend_from_slice(&MAGIC);
        let mut writer = Writer(&mut out);
        writer.u32(0);
        [self.end.segment, self.end.offset, self.end.len].into_iter().for_each(|field| writer.u64(field));
        writer.optional_vote(self.vote);
        writer.optional_position(self.last);
        writer.u8(self.refill.is_some().into());
        writer.optional_position(self.refill.and_then(|refill| refill.reached));
        out.resize(SECTOR_BYTES, 0);
        let crc = crc32c::crc32c(&out[FIELDS_OFFSET..]);
        out[MAGIC.len()..FIELDS_OFFSET].copy_from_slice(&crc.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let fields = bytes.get(FIELDS_OFFSET..).filter(|_| bytes.starts_with(&MAGIC))?;
        if u32_at(bytes, MAGIC.len()) != crc32c::crc32c(fields) {
            return None;
        }
        let mut reader = Reader(fields);
        let end = End { segment: reader.u64()?, offset: reader.u64()?, len: reader.u64()? };
        let (vote, last) = (reader.optional_vote()?, reader.optional_position()?);
        let (has_refill, reached) = (reader.flag()?, reader.optional_position()?);
        Some(Self { end, vote, last, refill: has_refill.then_some(Refill { reached }) })
    }
}

/// The watermark of a data directory.
pub struct Watermark {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// `None` while there is no intact file.
    file: Option<Arc<dyn DiskFile>>,
    pub(super) mark: Mark,
    /// True if there should have been an intact file, and there was none.
    pub(super) is_lost: bool,
    is_synced: bool,
}

impl Watermark {
    /// Returns a watermark for a log that has acknowledged nothing. It replaces any file in `dir`.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self { disk, dir: dir.to_owned(), file: None, mark: Mark::default(), is_lost: false, is_synced: true }
    }

    /// Reads the watermark in `dir`. `is_required` says whether its absence is damage.
    pub fn read(disk: Arc<dyn Disk>, dir: &Path, is_required: bool) -> Result<Self, WalError> {
        let (path, mut watermark) = (dir.join(FILE), Self::new(disk, dir));
        match read_file(&*watermark.disk, &path, SECTOR_BYTES as u64).map(|bytes| Mark::decode(&bytes)) {
            Ok(Some(mark)) => {
                watermark.mark = mark;
                watermark.open().map_err(|e| WalError::io("open", &path, e))?;
            }
            Ok(None) => watermark.is_lost = true,
            Err(e) if e.kind() == io::ErrorKind::NotFound => watermark.is_lost = is_required,
            Err(e) if e.kind() == io::ErrorKind::InvalidData || is_bad_sector(&e) => watermark.is_lost = true,
            Err(e) => return Err(WalError::io("read", &path, e)),
        }
        Ok(watermark)
    }

    /// True if the file was intact, so that the replica's last vote is known whatever has happened to the log.
    pub fn is_intact(&self) -> bool {
        self.file.is_some()
    }

    /// Returns the path of the file in the data directory `dir`.
    pub fn path_in(dir: &Path) -> PathBuf {
        dir.join(FILE)
    }

    pub(super) fn path(&self) -> PathBuf {
        Self::path_in(&self.dir)
    }

    fn open(&mut self) -> io::Result<()> {
        self.file = Some(self.disk.open(&self.path(), OpenMode::ReadWrite)?.into());
        Ok(())
    }

    /// Writes `mark`, and syncs it if `durably`.
    pub(super) fn store(&mut self, mark: Mark, durably: bool) -> Result<(), WalError> {
        let (bytes, has_file) = (mark.encode(), self.file.is_some());
        let written = match &self.file {
            Some(file) if durably => file.write_all_at(&bytes, 0).and_then(|()| file.sync_data()),
            Some(file) => file.write_all_at(&bytes, 0),
            None => replace_file(&*self.disk, &self.dir, FILE, &bytes).and_then(|()| self.open()),
        };
        written.map_err(|e| WalError::io("write", &self.path(), e))?;
        (self.mark, self.is_synced) = (mark, durably || !has_file);
        Ok(())
    }

    /// Records a sync of the log. A full disk must not stop the commands that free space, so the file may then lag.
    pub(super) fn advance(
        &mut self,
        end: End,
        vote: Option<Vote>,
        last: Option<Position>,
    ) -> Result<(), WalError> {
        // A sync that began before `Wal::mark_vote` has an older vote.
        let vote = self.mark.vote.filter(|marked| marked.is_after(vote)).or(vote);
        let ballot = |vote: Option<Vote>| vote.map(|vote| (vote.term, vote.node_id));
        let durably = end.segment != self.mark.end.segment || ballot(vote) != ballot(self.mark.vote);
        ignore_disk_full(self.store(Mark { end, vote, last, ..self.mark }, durably))
    }
}

/// True if the device could not read a sector.
pub(super) fn is_bad_sector(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    error.raw_os_error() == Some(EIO)
}

fn ignore_disk_full(result: Result<(), WalError>) -> Result<(), WalError> {
    result.or_else(|error| if error.is_disk_full() { Ok(()) } else { Err(error) })
}

impl Wal {
    /// Restores a vote that the log has lost, and updates `watermark` from now on.
    pub fn keep_watermark(&self, mut watermark: Watermark) -> Result<(), WalError> {
        let Mark { vote, refill, .. } = watermark.mark;
        if let Some(vote) = vote.filter(|vote| vote.is_after(self.vote())) {
            self.save_vote(vote)?;
            self.sync()?;
        }
        let writer = self.writer.lock();
        watermark.mark =
            Mark { end: writer.end(), vote: writer.durable().vote, last: self.durable(), refill };
        ignore_disk_full(watermark.store(watermark.mark, true))?;
        *self.watermark.lock() = Some(watermark);
        Ok(())
    }

    /// Makes a saved vote durable in the watermark, concurrently with the sync of the log, which would otherwise do so
    /// afterwards. An error is permanent.
    pub fn mark_vote(&self, vote: Vote) -> Result<(), WalError> {
        let marked = match self.watermark.lock().as_mut() {
            Some(watermark) => watermark.advance(watermark.mark.end, Some(vote), watermark.mark.last),
            None => Ok(()),
        };
        marked.inspect_err(|error| self.index.write().stop(error))
    }

    /// Makes the watermark durable if it has changed. It does not delay a sync of the log. An error is permanent.
    pub fn sync_watermark(&self) -> Result<(), WalError> {
        let unsynced = self.watermark.lock().as_mut().and_then(|watermark| {
            let was_synced = std::mem::replace(&mut watermark.is_synced, true);
            Some((watermark.file.clone().filter(|_| !was_synced)?, watermark.path()))
        });
        let Some((file, path)) = unsynced else { return Ok(()) };
        let synced = ignore_disk_full(file.sync_data().map_err(|e| WalError::io("sync", &path, e)));
        synced.inspect_err(|error| self.index.write().stop(error))
    }

    /// Returns the pending refill, if the log may lack acknowledged entries. It survives restarts.
    pub fn refill(&self) -> Option<Refill> {
        self.watermark.lock().as_ref()?.mark.refill
    }

    /// Records that the log is whole again, or that the operator has accepted the loss.
    pub fn end_refill(&self) -> Result<(), WalError> {
        let mut watermark = self.watermark.lock();
        let Some(watermark) = watermark.as_mut() else { return Ok(()) };
        watermark.mark.refill = None;
        // If the file keeps the flag, the next start only confirms the log again.
        ignore_disk_full(watermark.store(watermark.mark, true))
    }
}
