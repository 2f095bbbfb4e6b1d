//! Finds the requests in etcd's write-ahead log whose changes its database may lack.
//!
//! etcd acknowledges a write once it is in the WAL, and commits its database later. The commit index in the WAL is not
//! synced and can lag, so every entry after the database's index counts, whether or not it is marked as committed.
//!
//! ```text
//! file    SEQUENCE-FIRST_INDEX.wal, in hexadecimal: frames, then zeros
//! frame   length in 56 bits and padding in the next 3 (u64, little-endian) | record | padding
//! ```

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::error::ReadError;

/// Maximum size of a record, which is that of a gRPC message.
const MAX_RECORD_BYTES: u64 = 1 << 31;
/// Maximum size of the requests after the database's index, which are held in memory.
const MAX_PENDING_BYTES: usize = 256 << 20;

const ENTRY_RECORD: i64 = 2;
/// Starts a segment with the running CRC of the previous ones.
const CRC_RECORD: i64 = 4;
const SNAPSHOT_RECORD: i64 = 5;

/// The field that only a request of the v2 API has. Up to 3.4, every start of a member writes one.
const V2_FIELD: u32 = 2;
/// The fields of `InternalRaftRequest` that change nothing that is restored: its header, reads, alarms, lease
/// checkpoints, logins and cluster metadata.
const IGNORED_FIELDS: [u32; 15] =
    [1, 3, 10, 11, 100, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302, 9900];

/// `walpb.Record`.
#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// The CRC-32C of the data of all records so far.
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// `raftpb.Entry`.
#[derive(Clone, PartialEq, prost::Message)]
struct Entry {
    /// 0 for a request; otherwise a change of membership.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// `walpb.Snapshot`.
#[derive(Clone, PartialEq, prost::Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// Returns the requests in the WAL in `dir` that follow the entry `applied` and may change data, with their indexes.
pub(super) fn pending(dir: &Path, applied: u64) -> Result<Vec<(u64, Bytes)>, ReadError> {
    let segments = segments(dir)?;
    let first = segments.iter().rposition(|(index, _)| *index <= applied + 1).unwrap_or(0);
    let mut scan = Scan::after(applied);
    for (_, path) in &segments[first..] {
        scan.segment(path)?;
    }
    Ok(scan.pending)
}

/// Lists the segments in order, each with its first index.
fn segments(dir: &Path) -> Result<Vec<(u64, PathBuf)>, ReadError> {
    let names = std::fs::read_dir(dir)
        .and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>());
    let mut names = match names {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(ReadError::io(dir, error)),
        names => names.unwrap_or_default(),
    };
    names.sort();
    let segments = names.iter().filter_map(|name| {
        let (_, index) = name.to_str()?.strip_suffix(".wal")?.split_once('-')?;
        Some((u64::from_str_radix(index, 16).ok()?, dir.join(name)))
    });
    let segments: Vec<_> = segments.collect();
    if segments.is_empty() { Err(ReadError::NoWal(dir.to_owned())) } else { Ok(segments) }
}

/// What the records so far show.
struct Scan {
    applied: u64,
    /// The last index in the database or the WAL.
    last: u64,
    /// The entries after `applied` that may change data.
    pending: Vec<(u64, Bytes)>,
    /// The size of all entries that were added to `pending`.
    pending_bytes: usize,
    crc: u32,
}

impl Scan {
    fn after(applied: u64) -> Self {
        Self { applied, last: applied, pending: Vec::new(), pending_bytes: 0, crc: 0 }
    }

    fn segment(&mut self, path: &Path) -> Result<(), ReadError> {
        let failed = |error| ReadError::io(path, error);
        let mut file = BufReader::new(File::open(path).map_err(failed)?);
        let mut offset = 0;
        loop {
            let invalid = |cause: &str| ReadError::Incomplete {
                cause: format!("{}, offset {offset}: {cause}", path.display()),
            };
            let head = read_up_to(&mut file, 8).map_err(failed)?;
            if head.iter().all(|byte| *byte == 0) {
                return Ok(());
            }
            let head = u64::from_le_bytes(head[..].try_into().map_err(|_| invalid("the WAL is truncated"))?);
            let (length, padding) = (head & (u64::MAX >> 8), (head >> 56) & 7);
            if length > MAX_RECORD_BYTES {
                return Err(invalid("a WAL record is too long"));
            }
            let frame = Bytes::from(read_up_to(&mut file, length + padding).map_err(failed)?);
            if (frame.len() as u64) < length + padding {
                return Err(invalid("the WAL is truncated"));
            }
            self.record(frame.slice(..length as usize)).map_err(invalid)?;
            offset += 8 + length + padding;
        }
    }

    fn record(&mut self, bytes: Bytes) -> Result<(), &'static str> {
        const DAMAGED: &str = "a WAL record is torn or damaged";
        let Record { kind, crc, data } = Record::decode(bytes).map_err(|_| DAMAGED)?;
        if kind != CRC_RECORD && crc != crc32c::crc32c_append(self.crc, &data) {
            return Err(DAMAGED);
        }
        self.crc = crc;
        if kind == SNAPSHOT_RECORD && Snapshot::decode(&data[..]).map_err(|_| DAMAGED)?.index > self.last {
            return Err("the member received a snapshot that it has not installed");
        }
        if kind == ENTRY_RECORD {
            let Entry { kind, index, data } = Entry::decode(data).map_err(|_| DAMAGED)?;
            if index > self.last + 1 {
                return Err("entries are missing between the database and the WAL");
            }
            // An entry replaces those at and after its index.
            self.last = index.max(self.applied);
            self.pending.truncate(self.pending.partition_point(|(earlier, _)| *earlier < index));
            if index > self.applied && kind == 0 && changes_data(&data) {
                self.pending_bytes += data.len();
                self.pending.push((index, data));
            }
            if self.pending_bytes > MAX_PENDING_BYTES {
                return Err("the WAL has too many requests after the database's last entry");
            }
        }
        Ok(())
    }
}

fn read_up_to(file: &mut impl Read, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// True unless the request certainly leaves keys, leases, users and roles unchanged.
fn changes_data(mut request: &[u8]) -> bool {
    while !request.is_empty() {
        let Ok((field, wire_type)) = decode_key(&mut request) else { return true };
        if field == V2_FIELD {
            return false;
        }
        let skipped = skip_field(wire_type, field, &mut request, DecodeContext::default());
        if skipped.is_err() || !IGNORED_FIELDS.contains(&field) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: &[u8] = &[0x22, 0];
    const V2_PUT: &[u8] = b"\x08\x01\x12\x03PUT\x22\x01v";
    const ALARM: &[u8] = &[0x52, 0];

    /// Scans these entries for a database at index 5, and returns the first change.
    fn scan(entries: &[(u64, &'static [u8])]) -> Result<Option<u64>, &'static str> {
        let mut scan = Scan::after(5);
        for &(index, data) in entries {
            let data = Entry { kind: 0, index, data: data.into() }.encode_to_vec();
            let crc = crc32c::crc32c_append(scan.crc, &data);
            scan.record(Record { kind: ENTRY_RECORD, crc, data: data.into() }.encode_to_vec().into())?;
        }
        Ok(scan.pending.first().map(|(index, _)| *index))
    }

    #[test]
    fn only_unapplied_changes_that_remain_in_the_log_count() {
        assert_eq!(scan(&[(5, PUT), (6, b""), (7, V2_PUT), (8, ALARM)]), Ok(None));
        assert_eq!(scan(&[(6, b""), (7, PUT), (8, PUT)]), Ok(Some(7)));
        assert_eq!(scan(&[(6, PUT), (7, PUT), (6, b"")]), Ok(None));
        assert_eq!(scan(&[(6, PUT), (7, PUT), (7, b"")]), Ok(Some(6)));
        assert!(scan(&[(7, b"")]).unwrap_err().contains("missing"));
    }

    #[test]
    fn a_snapshot_beyond_the_database_and_the_log_is_rejected() {
        for (index, is_accepted) in [(5, true), (6, false)] {
            let data = Snapshot { index }.encode_to_vec();
            let record = Record { kind: SNAPSHOT_RECORD, crc: crc32c::crc32c(&data), data: data.into() };
            let mut scan = Scan::after(5);
            assert_eq!(scan.record(record.encode_to_vec().into()).is_ok(), is_accepted);
        }
    }
}
