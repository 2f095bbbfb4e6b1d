//! Implements the write-ahead log, which stores a replica's Raft entries and vote in preallocated segments.
//!
//! ```text
//!  append, save_vote, ...            sync (one at a time)
//!  memory only, any thread   ---->   all that is queued: one pwrite, one fdatasync
//!            |                                |
//!            v                                v
//!   readable at once, from memory     durable; the payload may leave memory, a reader then preads it
//! ```
//!
//! * A batch (what one sync covers) never spans segments. A full segment is not written again. The next one is created
//!   under a temporary name, synced and renamed, and the directory is synced, before it receives a record.
//! * Every segment header repeats the vote, the committed and purged positions and the last index, so a segment can be
//!   deleted once all its entries are purged.
//! * Some purged segment files are reused, because their blocks are already written (see `stale_sectors`).
//! * The space of one segment is reserved for a full disk, because the delete or compaction that frees space must be
//!   logged first.
//! * A failed write or sync is permanent. The kernel may have dropped the pages, so nothing is retried and every later
//!   call fails.
//! * Opening the log verifies every record. Anything that a power failure during the last, unacknowledged batch cannot
//!   explain is corruption, and [`Wal::open`] fails with the file and offset (see `scan`).
//! * A replica opens its log with an [`Inspection`]. That also detects lost records, by the [`Watermark`], and keeps
//!   what is intact.

mod disk_space;
mod format;
mod index;
mod inspection;
mod read;
mod recover;
mod remains;
mod scan;
mod segment;
mod stale_sectors;
#[cfg(test)]
mod tests;
mod watermark;
mod write;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kv_types::limits::MAX_ENCODED_BYTES;
use parking_lot::{Mutex, RwLock};
use thiserror::Error;

use crate::disk::Disk;
pub use disk_space::WalUsage;
use format::Record;
use index::Index;
pub use inspection::Inspection;
use recover::Replay;
pub use watermark::{Refill, Watermark};
use write::Writer;

/// The term and index of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct Position {
    /// Term in which it was proposed.
    pub term: u64,
    /// Index in the log.
    pub index: u64,
}

/// The vote of this replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vote {
    /// Term voted in.
    pub term: u64,
    /// Candidate voted for.
    pub node_id: u64,
    /// True if a quorum granted the vote, which makes the candidate the leader.
    pub committed: bool,
}

impl Vote {
    fn is_after(self, other: Option<Self>) -> bool {
        other.is_none_or(|other| (self.term, self.committed) > (other.term, other.committed))
    }
}

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's term and index.
    pub position: Position,
    /// The entry's contents, which the log does not interpret.
    pub payload: Bytes,
}

/// Settings of the write-ahead log.
#[derive(Debug, Clone)]
pub struct WalOptions {
    /// Size of a segment file. A larger batch gets a segment of its own.
    pub segment_bytes: u64,
    /// How many zeros are written ahead of the records at a time, by [`Wal::prewrite`] or by a batch that reaches the
    /// end of the zeroed area. Syncing blocks that are already written needs no file system journal commit.
    pub prewrite_bytes: u64,
    /// Size limit of the payload cache. Unsynced payloads stay in memory even if they exceed it.
    pub cache_bytes: usize,
    /// Distinguishes the records of this log from copies of them; random by default.
    pub salt: u64,
}

impl Default for WalOptions {
    fn default() -> Self {
        use std::hash::{BuildHasher, Hasher};
        let salt = std::hash::RandomState::new().build_hasher().finish();
        Self { segment_bytes: 64 << 20, prewrite_bytes: 256 << 10, cache_bytes: 8 << 20, salt }
    }
}

/// A failure of a log operation.
#[derive(Debug, Error, Clone)]
pub enum WalError {
    /// The log is corrupt in a way that a power failure cannot explain.
    #[error("log {} is damaged at offset {offset}: {what}", file.display())]
    Damaged {
        /// The segment file.
        file: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        what: String,
    },
    /// A disk operation failed.
    #[error("failed to {what} {}: {source}", path.display())]
    Io {
        /// The operation, such as "write" or "sync".
        what: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: Arc<io::Error>,
    },
    /// An earlier write or sync failed, and the log accepts no more operations.
    #[error("the log stopped after a failure: {0}")]
    Stopped(Arc<str>),
    /// An appended entry does not follow the last one.
    #[error("cannot append entry {found}: the last entry in the log is {last}")]
    NotNext {
        /// The index of the appended entry.
        found: u64,
        /// The last index in the log.
        last: u64,
    },
    /// The entry has been purged, or has not been appended yet.
    #[error("entry {index} is not in the log")]
    NoSuchEntry {
        /// The requested index.
        index: u64,
    },
    /// An entry's payload exceeds the size limit.
    #[error("log entry of {bytes} bytes exceeds the limit of {MAX_ENCODED_BYTES} bytes")]
    TooLarge {
        /// The payload's size.
        bytes: usize,
    },
}

impl WalError {
    fn io(what: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { what, path: path.to_owned(), source: Arc::new(source) }
    }

    fn is_disk_full(&self) -> bool {
        let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
        matches!(self, Self::Io { source, .. } if full.contains(&source.kind()))
    }
}

/// The state that [`Wal::open`] recovered from disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovered {
    /// True if there was no log and an empty one was created. In a member's directory, this means that its votes and
    /// entries are lost, and it must not rejoin as if it had never had any.
    pub created: bool,
    /// Last vote saved.
    pub vote: Option<Vote>,
    /// Last committed position saved.
    pub committed: Option<Position>,
    /// Last purged position.
    pub purged: Option<Position>,
    /// The index of the first entry, if the log has any.
    pub first_index: Option<u64>,
    /// Last entry, or the purged position when there is none.
    pub last: Option<Position>,
    /// The file, offset and length of the torn tail that was discarded, if any.
    pub torn_tail: Option<(PathBuf, u64, u64)>,
}

/// The amount of data that a sync made durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncReport {
    /// The number of records.
    pub records: usize,
    /// The records' total size on disk.
    pub bytes: usize,
}

/// The write-ahead log. All methods take `&self`, so it can be shared in an `Arc`. Callers must order the calls that
/// modify it. Reads and `sync` may run concurrently with those.
pub struct Wal {
    index: RwLock<Index>,
    writer: Mutex<Writer>,
    /// Locked after `writer`.
    watermark: Mutex<Option<Watermark>>,
}

impl Wal {
    fn new(index: Index, writer: Writer) -> Self {
        Self { index: RwLock::new(index), writer: Mutex::new(writer), watermark: Mutex::new(None) }
    }

    /// Opens the log in `dir`, creating it if there is none.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: WalOptions) -> Result<(Self, Recovered), WalError> {
        let sequences = recover::list_segments(&*disk, dir)?;
        Replay::read(&*disk, dir, &sequences, &options)?.finish(disk, dir, options)
    }

    /// True if `dir` holds a log. Unlike [`Wal::open`], this creates nothing.
    pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, WalError> {
        match disk.list(dir) {
            Ok(names) => Ok(names.iter().any(|name| segment::sequence_of(name).is_some())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(WalError::io("list", dir, error)),
        }
    }

    /// The salt of each segment. Its upper 32 bits are those of the [`WalOptions::salt`] it was created with.
    pub fn salts(&self) -> Vec<u64> {
        self.writer.lock().salts()
    }

    /// The disk space that the log occupies. Waits for a sync in progress, as the next three methods do.
    pub fn usage(&self) -> WalUsage {
        self.writer.lock().usage()
    }

    /// Deletes the files of purged segments that are kept for reuse.
    pub fn release_spares(&self) {
        self.writer.lock().release_spares();
    }

    /// Deletes the reserve for a full disk, so that a checkpoint can use its space.
    pub fn release_reserve(&self) {
        self.writer.lock().release_reserve();
    }

    /// Allocates the reserve again if it is missing and the disk has space for it.
    pub fn restore_reserve(&self) {
        self.writer.lock().restore_reserve();
    }

    /// Enables the reuse of purged segment files. The directory must be marked with feature level 4 or higher.
    pub fn reuse_segments(&self) {
        self.writer.lock().reuse_segments();
    }

    /// Queues entries, all or none. Their indexes must continue the log without a gap. They are readable immediately,
    /// and durable after [`Wal::sync`].
    pub fn append(&self, entries: impl IntoIterator<Item = LogEntry>) -> Result<(), WalError> {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        let mut index = self.index.write();
        index.check_running()?;
        let mut last = index.last_index();
        for LogEntry { position, payload } in &entries {
            if let Some(last) = last.filter(|last| last.checked_add(1) != Some(position.index)) {
                return Err(WalError::NotNext { found: position.index, last });
            }
            if payload.len() + format::ENTRY_PREFIX_BYTES > MAX_ENCODED_BYTES {
                return Err(WalError::TooLarge { bytes: payload.len() });
            }
            last = Some(position.index);
        }
        for LogEntry { position, payload } in entries {
            index.queue(Record::Entry { position, payload });
        }
        Ok(())
    }

    /// Queues the vote.
    pub fn save_vote(&self, vote: Vote) -> Result<(), WalError> {
        self.queue(Record::Vote(vote))
    }

    /// Queues the committed position.
    pub fn save_committed(&self, committed: Option<Position>) -> Result<(), WalError> {
        self.queue(Record::Committed(committed))
    }

    /// Drops all entries after `index` (all that are not purged for `None`).
    pub fn truncate_after(&self, index: Option<u64>) -> Result<(), WalError> {
        self.queue(Record::TruncateAfter(index))
    }

    /// Drops all entries up to and including `position`, which may be beyond the last entry. A position that is already
    /// purged changes nothing. The sync that makes the purge durable also removes the old segments.
    pub fn purge(&self, position: Position) -> Result<(), WalError> {
        if self.purged().is_some_and(|purged| purged.index >= position.index) {
            return self.index.read().check_running();
        }
        self.queue(Record::Purge(position))
    }

    fn queue(&self, record: Record) -> Result<(), WalError> {
        let mut index = self.index.write();
        index.check_running()?;
        index.queue(record);
        Ok(())
    }

    /// Makes all records durable that were queued before the call. Later ones wait for the next sync. An error is
    /// permanent, and the queued records may or may not be present after a restart.
    pub fn sync(&self) -> Result<SyncReport, WalError> {
        let mut writer = self.writer.lock();
        let batch = {
            let mut index = self.index.write();
            index.check_running()?;
            index.take_queued()
        };
        if batch.is_empty() {
            return Ok(SyncReport::default());
        }
        let synced = writer.write(&batch).and_then(|written| {
            let report = SyncReport { records: batch.len(), bytes: written.bytes };
            let mut index = self.index.write();
            index.written(&batch, written);
            let last = index.durable();
            drop(index);
            if let Some(watermark) = self.watermark.lock().as_mut() {
                watermark.advance(writer.end(), writer.durable().vote, last)?;
            }
            Ok(report)
        });
        synced.inspect_err(|error| self.index.write().stop(error))
    }

    /// Zero-fills the next part of the segment, and returns true if more remains. Call it while the log is idle. An
    /// error is permanent, as with [`sync`](Self::sync).
    pub fn prewrite(&self) -> Result<bool, WalError> {
        let mut writer = self.writer.lock();
        self.index.read().check_running()?;
        writer.prewrite().inspect_err(|error| self.index.write().stop(error))
    }

    /// Returns the size of the queued records that no sync has taken yet, for backpressure.
    pub fn queued_bytes(&self) -> usize {
        self.index.read().queued_bytes()
    }

    /// Reads all entries of `range`. Fails if one of them is not in the log.
    pub fn read(&self, range: Range<u64>) -> Result<Vec<LogEntry>, WalError> {
        self.read_limited(range, usize::MAX)
    }

    /// Reads the first entries of `range`, up to `max_bytes` of records. Returns at least one unless the range is
    /// empty.
    pub fn read_limited(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<LogEntry>, WalError> {
        let found = {
            let index = self.index.read();
            index.check_running()?;
            index.find(range, max_bytes)?
        };
        read::load(found)
    }

    /// Position of the entry at `index`, if it is in the log or is the purged one.
    pub fn position(&self, index: u64) -> Option<Position> {
        self.index.read().position(index)
    }

    /// Last vote saved.
    pub fn vote(&self) -> Option<Vote> {
        self.index.read().state.vote
    }

    /// Last committed position saved.
    pub fn committed(&self) -> Option<Position> {
        self.index.read().state.committed
    }

    /// Last purged position.
    pub fn purged(&self) -> Option<Position> {
        self.index.read().state.purged
    }

    /// First index in the log.
    pub fn first_index(&self) -> Option<u64> {
        self.index.read().first_index()
    }

    /// Last entry, or the purged position when there is none.
    pub fn last(&self) -> Option<Position> {
        self.index.read().last()
    }

    /// Returns the last entry that is durable together with all earlier ones, or the purged position if there is none.
    pub fn durable(&self) -> Option<Position> {
        self.index.read().durable()
    }

    /// Returns the purged position that would survive a power failure now.
    pub fn durably_purged(&self) -> Option<Position> {
        self.writer.lock().durable().purged
    }

    /// Returns the vote that would survive a power failure now.
    pub fn durable_vote(&self) -> Option<Vote> {
        self.writer.lock().durable().vote
    }

    /// Returns the size of the entries after `index`, or of all entries if `index` is purged. This triggers
    /// checkpoints.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.index.read().bytes_after(index)
    }
}
