//! Scans a segment when the log is opened, and distinguishes a torn tail from corruption.
//!
//! The scan reads records until it reaches an invalid one, at offset `bad`. In a healthy log, only zeros follow.
//! Otherwise either power failed during the last batch, which was never acknowledged, or synced data is corrupt. The
//! valid record headers after `bad` decide which:
//!
//! 1. A header of a later batch means corruption, because the batch at `bad` was synced before that one was written.
//! 2. No header means a torn tail. If no sector of the invalid record is zero, it may also be corrupt: it is garbled.
//! 3. Only headers of the same batch: after a power failure, each sector of the batch is either written or still zero.
//!    If a whole sector between `bad` and the next valid record is zero, the batch is torn. Otherwise it is corrupt. A
//!    corrupt record of the last batch is mistaken for a torn one if its payload contains such a sector.
//!
//! The watermark resolves most of the ambiguous cases (see `inspection`). In a reused file, a sector that still has its
//! stale contents counts as zero.
//!
//! Only the last segment can have a torn tail. For any other, the next segment's header records where it ends.

use super::format::{ALIGN, RECORD_HEADER_BYTES, RECORD_MAGIC, Record, RecordHeader, SaltCrc, u32_at};
use super::stale_sectors::{SECTOR_BYTES, StaleSectors};

/// The description of a valid record that this binary cannot decode.
pub(crate) const UNKNOWN_RECORD: &str = "unknown record type: use a newer binary";

static ZEROS: [u8; 4096] = [0; 4096];

/// A valid record with its offset and size.
pub(crate) struct Scanned {
    pub offset: usize,
    pub len: usize,
    pub record: Record,
}

/// The offset and description of a corruption.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    pub offset: usize,
    pub what: &'static str,
}

/// How the records of a segment end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    /// Only zeros follow.
    Clean { end: usize },
    /// Part of a batch that was never acknowledged follows, up to `dirty_end`.
    Torn { end: usize, dirty_end: usize },
}

/// Calls `visit` for each valid record of a segment, in order. `visit` may reject a record with a reason. Stale sectors
/// in `bytes` are zeroed.
pub(crate) fn scan(
    bytes: &mut [u8],
    stale: StaleSectors,
    salt_crc: SaltCrc,
    mut visit: impl FnMut(Scanned) -> Result<(), &'static str>,
) -> Result<Tail, Damage> {
    let mut offset = stale.end();
    while let Some((header, body)) = record_at(bytes, salt_crc, offset) {
        let record = Record::decode_body(body).ok_or(Damage { offset, what: UNKNOWN_RECORD })?;
        let len = header.record_len();
        visit(Scanned { offset, len, record }).map_err(|what| Damage { offset, what })?;
        offset += len;
    }
    stale.zero_stale(bytes, offset);
    classify_tail(bytes, salt_crc, offset)
}

/// Returns the record at `offset`, if it is valid.
pub(crate) fn record_at(bytes: &[u8], salt_crc: SaltCrc, offset: usize) -> Option<(RecordHeader, &[u8])> {
    let rest = bytes.get(offset..)?;
    let header = RecordHeader::decode(rest, salt_crc, offset)?;
    let body = header.body(rest)?;
    Some((header, body))
}

fn classify_tail(bytes: &[u8], salt_crc: SaltCrc, bad: usize) -> Result<Tail, Damage> {
    let Some(dirty_end) = last_nonzero(bytes, bad) else {
        return Ok(Tail::Clean { end: bad });
    };
    let mut next_in_batch = None;
    let mut offset = bad + ALIGN;
    while offset + RECORD_HEADER_BYTES <= dirty_end.max(bad + RECORD_HEADER_BYTES).min(bytes.len()) {
        if u32_at(bytes, offset) == RECORD_MAGIC
            && let Some(header) = RecordHeader::decode(&bytes[offset..], salt_crc, offset)
        {
            if offset.saturating_sub(header.distance) > bad {
                return Err(Damage {
                    offset: bad,
                    what: "invalid record, followed by records of later syncs",
                });
            }
            next_in_batch.get_or_insert((offset, offset - header.distance));
        }
        offset += ALIGN;
    }
    match next_in_batch {
        Some((next, batch_start)) if !has_lost_sector(bytes, bad, next, batch_start) => {
            Err(Damage { offset: bad, what: "invalid record, followed by valid records of the same sync" })
        }
        _ => Ok(Tail::Torn { end: bad, dirty_end }),
    }
}

/// True if no unwritten sector explains the invalid record at `bad`.
pub(crate) fn is_garbled(bytes: &[u8], salt_crc: SaltCrc, bad: usize) -> bool {
    let header = RecordHeader::decode(&bytes[bad..], salt_crc, bad);
    let end = bad + header.map_or(RECORD_HEADER_BYTES, |header| header.record_len());
    let sectors = (bad - bad % SECTOR_BYTES..end).step_by(SECTOR_BYTES);
    let mut parts = sectors.map(|sector| &bytes[sector.max(bad)..(sector + SECTOR_BYTES).min(bytes.len())]);
    end > bytes.len() || !parts.any(|part| part.iter().all(|b| *b == 0))
}

/// True if a power failure could have left a sector between `bad` and `next` unwritten, that is, if the sector is zero
/// from the start of the batch to its end.
fn has_lost_sector(bytes: &[u8], bad: usize, next: usize, batch_start: usize) -> bool {
    let mut sector = bad - bad % SECTOR_BYTES;
    while sector + SECTOR_BYTES <= next {
        let from = sector.max(batch_start);
        if bytes[from..sector + SECTOR_BYTES].iter().all(|b| *b == 0) {
            return true;
        }
        sector += SECTOR_BYTES;
    }
    false
}

/// Returns the offset just past the last nonzero byte at or after `from`.
fn last_nonzero(bytes: &[u8], from: usize) -> Option<usize> {
    let mut rest = bytes.get(from..)?;
    while !rest.is_empty() {
        let chunk = rest.len().min(ZEROS.len());
        let (head, tail) = rest.split_at(rest.len() - chunk);
        if *tail != ZEROS[..chunk] {
            return tail.iter().rposition(|b| *b != 0).map(|last| from + head.len() + last + 1);
        }
        rest = head;
    }
    None
}
