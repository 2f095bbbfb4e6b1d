//! Encodes and decodes log segments. Integers are little-endian. Version 2 is the format of a reused file (see
//! `stale_sectors`).
//!
//! ```text
//! segment = header of 512 bytes, records, zeros
//! version 2: header, checksum u32 of each old sector, zeros to a sector boundary, records, old contents
//! header  = "METAWAL\0" | version u16 | 0 u16 | crc32c u32 of the 512 bytes with this field zero
//!           | sequence u64 | salt u64 | previous_end u64
//!           | vote: present u8, term u64, node u64, committed u8
//!           | committed: present u8, index u64, term u64
//!           | purged: present u8, index u64, term u64 | last index: present u8, index u64
//!           | version 2: sectors u32, crc32c u32 of their checksums | zeros
//! record  = magic u32 | body length u32 | distance u32 | crc32c(body) u32
//!           | crc32c(salt, offset, the previous 16 bytes) u32
//!           | body | zeros to a multiple of 8
//! body    = kind u8 | fields
//! ```
//!
//! `distance` is the number of bytes from the start of the record's batch. A batch is what one sync covers, so a record
//! of a later batch proves that all earlier batches were synced.
//!
//! The header checksum includes the segment's salt and the record's offset. Bytes that only look like a record
//! therefore fail it, for example if a client stores a copy of a log as a value.

use bytes::Bytes;

use super::stale_sectors::StaleSectors;
use super::{Position, Vote};

pub(crate) const SEGMENT_MAGIC: [u8; 8] = *b"METAWAL\0";
/// The format version of a new file.
const SEGMENT_VERSION: u16 = 1;
/// The format version of a reused file.
const REUSED_VERSION: u16 = 2;
/// The header fills a whole sector, so that writing a record never touches it.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 512;

pub(crate) const RECORD_MAGIC: u32 = 0x4C41_574D;
pub(crate) const RECORD_HEADER_BYTES: usize = 20;
pub(crate) const ALIGN: usize = 8;
/// Bytes of an entry's body before its payload.
pub(crate) const ENTRY_PREFIX_BYTES: usize = 17;

const KIND_ENTRY: u8 = 1;
const KIND_VOTE: u8 = 2;
const KIND_COMMITTED: u8 = 3;
const KIND_TRUNCATE: u8 = 4;
const KIND_PURGE: u8 = 5;

/// The log's state after a sequence of records. Each segment header repeats it, so earlier segments can be deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    pub vote: Option<Vote>,
    pub committed: Option<Position>,
    pub purged: Option<Position>,
    pub last_index: Option<u64>,
}

impl LogState {
    /// Updates the state with one record.
    pub(crate) fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry { position, .. } => self.last_index = Some(position.index),
            Record::Vote(vote) => self.vote = Some(*vote),
            Record::Committed(position) => self.committed = *position,
            Record::TruncateAfter(after) => {
                let after = (*after).max(self.purged.map(|purged| purged.index));
                self.last_index = self.last_index.min(after);
            }
            Record::Purge(position) => {
                self.purged = Some(*position);
                self.last_index = self.last_index.max(Some(position.index));
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub sequence: u64,
    pub salt: u64,
    /// The offset at which the previous segment's records end; 0 for the first segment.
    pub previous_end: u64,
    /// The log's state before this segment's first record.
    pub before: LogState,
    /// Describes the checksums of the old contents, if the file is reused.
    pub stale: StaleSectors,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Record {
    Entry { position: Position, payload: Bytes },
    Vote(Vote),
    Committed(Option<Position>),
    TruncateAfter(Option<u64>),
    Purge(Position),
}

pub(crate) struct Writer<'a>(pub &'a mut Vec<u8>);

impl Writer<'_> {
    pub(crate) fn u8(&mut self, value: u8) {
        self.0.push(value);
    }
    pub(crate) fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }
    pub(crate) fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }
    fn optional_index(&mut self, value: Option<u64>) {
        self.u8(value.is_some().into());
        self.u64(value.unwrap_or(0));
    }
    pub(crate) fn optional_position(&mut self, position: Option<Position>) {
        self.optional_index(position.map(|position| position.index));
        self.u64(position.map_or(0, |position| position.term));
    }
    pub(crate) fn optional_vote(&mut self, vote: Option<Vote>) {
        self.optional_index(vote.map(|vote| vote.term));
        self.u64(vote.map_or(0, |vote| vote.node_id));
        self.u8(vote.is_some_and(|vote| vote.committed).into());
    }
}

pub(crate) struct Reader<'a>(pub &'a [u8]);

impl Reader<'_> {
    fn u8(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }
    pub(crate) fn flag(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }
    fn u32(&mut self) -> Option<u32> {
        let (first, rest) = self.0.split_first_chunk::<4>()?;
        self.0 = rest;
        Some(u32::from_le_bytes(*first))
    }
    pub(crate) fn u64(&mut self) -> Option<u64> {
        let (first, rest) = self.0.split_first_chunk::<8>()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*first))
    }
    fn position(&mut self) -> Option<Position> {
        Some(Position { index: self.u64()?, term: self.u64()? })
    }
    fn optional_index(&mut self) -> Option<Option<u64>> {
        let present = self.flag()?;
        let index = self.u64()?;
        Some(present.then_some(index))
    }
    pub(crate) fn optional_position(&mut self) -> Option<Option<Position>> {
        let present = self.flag()?;
        let position = self.position()?;
        Some(present.then_some(position))
    }
    fn vote(&mut self) -> Option<Vote> {
        Some(Vote { term: self.u64()?, node_id: self.u64()?, committed: self.flag()? })
    }
    pub(crate) fn optional_vote(&mut self) -> Option<Option<Vote>> {
        let present = self.flag()?;
        let vote = self.vote()?;
        Some(present.then_some(vote))
    }
}

pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes([bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]])
}

const HEADER_CRC_OFFSET: usize = 12;
const SALT_OFFSET: usize = 24;

fn header_crc(bytes: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&bytes[..HEADER_CRC_OFFSET]);
    let crc = crc32c::crc32c_append(crc, &[0; 4]);
    crc32c::crc32c_append(crc, &bytes[HEADER_CRC_OFFSET + 4..SEGMENT_HEADER_BYTES])
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        out.extend_from_slice(&SEGMENT_MAGIC);
        let version = if self.stale.sectors == 0 { SEGMENT_VERSION } else { REUSED_VERSION };
        out.extend_from_slice(&version.to_le_bytes());
        out.extend_from_slice(&[0; 6]);
        let mut writer = Writer(&mut out);
        writer.u64(self.sequence);
        writer.u64(self.salt);
        writer.u64(self.previous_end);
        writer.optional_vote(self.before.vote);
        writer.optional_position(self.before.committed);
        writer.optional_position(self.before.purged);
        writer.optional_index(self.before.last_index);
        writer.u32(self.stale.sectors);
        writer.u32(self.stale.crc);
        out.resize(SEGMENT_HEADER_BYTES, 0);
        let crc = header_crc(&out);
        out[HEADER_CRC_OFFSET..HEADER_CRC_OFFSET + 4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the header at the start of `bytes`. The error describes the corruption.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() < SEGMENT_HEADER_BYTES {
            return Err(format!(
                "the file has {} bytes, less than the {SEGMENT_HEADER_BYTES}-byte header",
                bytes.len()
            ));
        }
        if bytes[..8] != SEGMENT_MAGIC {
            return Err("not a log segment (wrong magic number)".to_owned());
        }
        if !Self::is_intact(bytes) {
            return Err("checksum mismatch in the segment header".to_owned());
        }
        let version = u16::from_le_bytes([bytes[8], bytes[9]]);
        if ![SEGMENT_VERSION, REUSED_VERSION].contains(&version) {
            return Err(format!(
                "unsupported log format version {version} (this binary reads up to {REUSED_VERSION}): use a newer binary"
            ));
        }
        Self::decode_fields(&mut Reader(&bytes[16..SEGMENT_HEADER_BYTES]))
            .ok_or_else(|| "the segment header has invalid fields".to_owned())
    }

    /// True if `bytes` start with a header of any version whose checksum matches.
    pub(crate) fn is_intact(bytes: &[u8]) -> bool {
        bytes.len() >= SEGMENT_HEADER_BYTES && u32_at(bytes, HEADER_CRC_OFFSET) == header_crc(bytes)
    }

    /// Returns the salt of a header that fails its checksum.
    pub(crate) fn unverified_salt(bytes: &[u8]) -> Option<u64> {
        Reader(bytes.get(SALT_OFFSET..)?).u64()
    }

    fn decode_fields(reader: &mut Reader) -> Option<Self> {
        let (sequence, salt, previous_end) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let before = LogState {
            vote: reader.optional_vote()?,
            committed: reader.optional_position()?,
            purged: reader.optional_position()?,
            last_index: reader.optional_index()?,
        };
        let stale = StaleSectors { sectors: reader.u32()?, crc: reader.u32()? };
        Some(Self { sequence, salt, previous_end, before, stale })
    }
}

impl Record {
    fn encode_body(&self, out: &mut Vec<u8>) {
        let mut writer = Writer(out);
        match self {
            Record::Entry { position, payload } => {
                writer.u8(KIND_ENTRY);
                writer.u64(position.index);
                writer.u64(position.term);
                writer.0.extend_from_slice(payload);
            }
            Record::Vote(vote) => {
                writer.u8(KIND_VOTE);
                writer.u64(vote.term);
                writer.u64(vote.node_id);
                writer.u8(vote.committed.into());
            }
            Record::Committed(position) => {
                writer.u8(KIND_COMMITTED);
                writer.optional_position(*position);
            }
            Record::TruncateAfter(index) => {
                writer.u8(KIND_TRUNCATE);
                writer.optional_index(*index);
            }
            Record::Purge(position) => {
                writer.u8(KIND_PURGE);
                writer.u64(position.index);
                writer.u64(position.term);
            }
        }
    }

    /// Decodes a body; an entry's payload is left out (it is the rest after [`ENTRY_PREFIX_BYTES`]).
    pub(crate) fn decode_body(body: &[u8]) -> Option<Self> {
        let mut reader = Reader(body);
        let record = match reader.u8()? {
            KIND_ENTRY => return Some(Record::Entry { position: reader.position()?, payload: Bytes::new() }),
            KIND_VOTE => Record::Vote(reader.vote()?),
            KIND_COMMITTED => Record::Committed(reader.optional_position()?),
            KIND_TRUNCATE => Record::TruncateAfter(reader.optional_index()?),
            KIND_PURGE => Record::Purge(reader.position()?),
            _ => return None,
        };
        reader.0.is_empty().then_some(record)
    }

    /// Returns the record's size in a segment, including its header and padding.
    pub(crate) fn encoded_len(&self) -> usize {
        let body = match self {
            Record::Entry { payload, .. } => ENTRY_PREFIX_BYTES + payload.len(),
            Record::Vote(_) | Record::Committed(_) => 18,
            Record::TruncateAfter(_) => 10,
            Record::Purge(_) => 17,
        };
        (RECORD_HEADER_BYTES + body).next_multiple_of(ALIGN)
    }
}

/// The CRC of a segment's salt. It seeds each record's header checksum, which ties the record to that segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SaltCrc(u32);

impl SaltCrc {
    pub(crate) fn new(salt: u64) -> Self {
        Self(crc32c::crc32c(&salt.to_le_bytes()))
    }

    fn header_crc(self, offset: usize, header: &[u8]) -> u32 {
        let mut bytes = [0; 24];
        bytes[..8].copy_from_slice(&(offset as u64).to_le_bytes());
        bytes[8..].copy_from_slice(header);
        crc32c::crc32c_append(self.0, &bytes)
    }
}

/// Appends `record` to a batch that starts at `batch_start` of its segment; `out` holds the batch so far.
pub(crate) fn encode_record(record: &Record, salt_crc: SaltCrc, batch_start: usize, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
    record.encode_body(out);
    let body_len = out.len() - start - RECORD_HEADER_BYTES;
    out.resize(start + (RECORD_HEADER_BYTES + body_len).next_multiple_of(ALIGN), 0);
    let body_crc = crc32c::crc32c(&out[start + RECORD_HEADER_BYTES..]);
    let header = &mut out[start..start + RECORD_HEADER_BYTES];
    header[0..4].copy_from_slice(&RECORD_MAGIC.to_le_bytes());
    header[4..8].copy_from_slice(&(body_len as u32).to_le_bytes());
    header[8..12].copy_from_slice(&(start as u32).to_le_bytes());
    header[12..16].copy_from_slice(&body_crc.to_le_bytes());
    let crc = salt_crc.header_crc(batch_start + start, &header[..16]);
    header[16..20].copy_from_slice(&crc.to_le_bytes());
}

/// A record header whose magic number and checksum are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub body_len: usize,
    pub distance: usize,
    body_crc: u32,
}

impl RecordHeader {
    /// Decodes the header at the start of `bytes`, which are at `offset` in their segment.
    pub(crate) fn decode(bytes: &[u8], salt_crc: SaltCrc, offset: usize) -> Option<Self> {
        if bytes.len() < RECORD_HEADER_BYTES || u32_at(bytes, 0) != RECORD_MAGIC {
            return None;
        }
        if u32_at(bytes, 16) != salt_crc.header_crc(offset, &bytes[..16]) {
            return None;
        }
        let (body_len, distance) = (u32_at(bytes, 4) as usize, u32_at(bytes, 8) as usize);
        Some(Self { body_len, distance, body_crc: u32_at(bytes, 12) })
    }

    /// Returns the record's size, including its header and padding.
    pub(crate) fn record_len(&self) -> usize {
        (RECORD_HEADER_BYTES + self.body_len).next_multiple_of(ALIGN)
    }

    /// Returns the body if it is complete and its checksum matches. `bytes` must start at the record's header.
    pub(crate) fn body<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let padded = bytes.get(RECORD_HEADER_BYTES..self.record_len())?;
        (crc32c::crc32c(padded) == self.body_crc).then(|| &padded[..self.body_len])
    }
}
