//! Reads entries from the log's segments, combining adjacent ones into one read. A lagging peer needs thousands of
//! entries, and direct I/O (see [`crate::disk::Appender`]) keeps them out of the page cache.

use std::sync::Arc;

use bytes::Bytes;

use super::format::{ENTRY_PREFIX_BYTES, RECORD_HEADER_BYTES, Record, RecordHeader};
use super::segment::Segment;
use super::{LogEntry, Position, WalError};

/// Maximum size of one read, unless a single entry is larger.
const READ_BYTES: u64 = 1 << 20;

/// The result of an index lookup: a cached entry, or its location on disk.
pub(crate) enum Found {
    Cached(LogEntry),
    OnDisk(OnDisk),
}

/// The location of an entry's record in a segment.
pub(crate) struct OnDisk {
    pub position: Position,
    pub segment: Arc<Segment>,
    pub offset: u64,
    pub len: usize,
}

/// A contiguous range of a segment that has been read into memory.
struct Chunk {
    segment: u64,
    offset: u64,
    bytes: Bytes,
}

/// Returns the entries in order. Those that are not cached are read from disk and verified.
pub(crate) fn load(lookups: Vec<Found>) -> Result<Vec<LogEntry>, WalError> {
    let mut chunk = Chunk { segment: 0, offset: 0, bytes: Bytes::new() };
    let mut entries = Vec::with_capacity(lookups.len());
    for (number, lookup) in lookups.iter().enumerate() {
        entries.push(match lookup {
            Found::Cached(entry) => entry.clone(),
            Found::OnDisk(on_disk) => {
                let record = match chunk.record(on_disk) {
                    Some(record) => record,
                    None => {
                        chunk = on_disk.read_chunk(&lookups[number + 1..])?;
                        chunk.bytes.slice(..on_disk.len)
                    }
                };
                on_disk.decode_entry(&record)?
            }
        });
    }
    Ok(entries)
}

impl Chunk {
    /// Returns the bytes of the `wanted` record, if this chunk contains all of them.
    fn record(&self, wanted: &OnDisk) -> Option<Bytes> {
        let start = wanted.offset.checked_sub(self.offset)? as usize;
        let range = start..start + wanted.len;
        let is_inside = wanted.segment.sequence() == self.segment && range.end <= self.bytes.len();
        is_inside.then(|| self.bytes.slice(range))
    }
}

impl OnDisk {
    /// Reads this record, together with the following ones that fit in the same read.
    fn read_chunk(&self, following: &[Found]) -> Result<Chunk, WalError> {
        let mut end = self.offset + self.len as u64;
        for found in following {
            let Found::OnDisk(next) = found else { break };
            let next_end = next.offset + next.len as u64;
            let fits = next.offset >= end && next_end - self.offset <= READ_BYTES;
            if !fits || next.segment.sequence() != self.segment.sequence() {
                break;
            }
            end = next_end;
        }
        let mut bytes = vec![0; (end - self.offset) as usize];
        let read = self.segment.file.read_exact_at(&mut bytes, self.offset);
        read.map_err(|e| WalError::io("read", &self.segment.path, e))?;
        Ok(Chunk { segment: self.segment.sequence(), offset: self.offset, bytes: bytes.into() })
    }

    fn decode_entry(&self, record: &Bytes) -> Result<LogEntry, WalError> {
        let damaged = |what: &str| WalError::Damaged {
            file: self.segment.path.clone(),
            offset: self.offset,
            what: format!("entry {} {what}", self.position.index),
        };
        let header = RecordHeader::decode(record, self.segment.salt_crc, self.offset as usize)
            .ok_or_else(|| damaged("has no valid header"))?;
        let body = header.body(record).ok_or_else(|| damaged("has a checksum mismatch"))?;
        match Record::decode_body(body) {
            Some(Record::Entry { position, .. }) if position == self.position => {}
            _ => return Err(damaged("is not at its indexed offset")),
        }
        let payload =
            record.slice(RECORD_HEADER_BYTES + ENTRY_PREFIX_BYTES..RECORD_HEADER_BYTES + header.body_len);
        Ok(LogEntry { position: self.position, payload })
    }
}
