//! Reads and writes snapshot files. A snapshot is a backup of the whole state at one revision, as streamed by
//! `Maintenance.Snapshot`.
//!
//! ```text
//! metastore snapshot 1 \n
//! {"revision":..., ...} \n                      `Summary`, for operators and scripts
//! key length u32 | value length u32 | key | value      records of a checkpoint, in order
//! SHA-256 of everything before it               32 bytes, as in etcd's snapshots
//! ```
//! Integers are little-endian. The records are those of a store checkpoint. Only a server can interpret them, but any
//! client can verify the checksum. The first line names the format version, and any change requires a new one.
//!
//! The second line may end in spaces, which JSON ignores. [`padded_head`] uses them to give the file a length that
//! `etcdctl snapshot save` accepts.

use std::io::{self, BufRead, BufReader, Read};

use kv_types::Revision;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use thiserror::Error;

/// The request header with which a client of `Maintenance.Snapshot` asks for a format: `native` for this one, or `etcd`.
pub const FORMAT_HEADER: &str = "metastore-snapshot-format";

/// The first line, with the version.
const FIRST_LINE: &str = "metastore snapshot 1\n";
/// Bytes of the checksum at the end.
pub const CHECKSUM_BYTES: usize = 32;
/// etcd's client discards a snapshot unless its length without the checksum is a multiple of this.
const SECTOR_BYTES: u64 = 512;
/// Maximum length of the summary line.
const MAX_SUMMARY_BYTES: u64 = 64 * 1024;
/// Maximum length of a record's key or value.
const MAX_RECORD_BYTES: u32 = 64 * 1024 * 1024;

/// The metadata on a snapshot's second line.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The store's revision.
    pub revision: Revision,
    /// History below this revision has been compacted.
    pub compact_revision: Revision,
    /// The number of live keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// Bytes of the live keys and their values.
    pub live_bytes: u64,
    /// The cluster's id, in hexadecimal.
    pub cluster_id: String,
    /// The cluster's name.
    pub cluster_name: String,
    /// The feature level that a binary must support to restore the snapshot.
    pub feature_level: u32,
    /// The replica that produced the snapshot.
    pub member: String,
    /// The index of the last applied log entry.
    pub index: u64,
    /// The version of the binary that wrote it.
    pub version: String,
}

/// The reason that a snapshot file cannot be used.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// The file is not a snapshot. The text is the start of the file.
    #[error("not a Metastore snapshot or an etcd snapshot: the file begins with {0:?}")]
    Foreign(String),
    /// The file is truncated or corrupt.
    #[error("the snapshot is damaged: {0}")]
    Damaged(&'static str),
    /// Reading the file failed.
    #[error("failed to read the snapshot: {0}")]
    Io(#[from] io::Error),
}

/// A [`SnapshotError`] with its position in the file.
#[derive(Debug, Error)]
#[error("offset {offset}: {error}")]
pub struct LocatedError {
    /// The start of the header, record or checksum that is invalid, in bytes.
    pub offset: u64,
    /// What is wrong there.
    pub error: SnapshotError,
}

/// Reads every record of a file of `length` bytes, verifies its checksum, and returns its summary.
pub fn verify(file: impl Read, length: u64) -> Result<Summary, LocatedError> {
    let mut reader = Reader::open(file, length).map_err(|error| {
        let offset = if matches!(error, SnapshotError::Damaged(_)) { FIRST_LINE.len() as u64 } else { 0 };
        LocatedError { offset, error }
    })?;
    loop {
        let unread = reader.from.get_ref().from.limit() + reader.from.buffer().len() as u64;
        let offset = length - CHECKSUM_BYTES as u64 - unread;
        let locate = |error| LocatedError { offset, error };
        if reader.record().map_err(locate)?.is_none() {
            return reader.finish().map_err(locate);
        }
    }
}

/// Writes the two lines before the records.
pub fn head(summary: &Summary) -> Vec<u8> {
    let mut head = FIRST_LINE.as_bytes().to_vec();
    head.extend(serde_json::to_vec(summary).expect("a summary always serializes to JSON"));
    head.push(b'\n');
    head
}

/// Like [`head`], but padded so that the head and `record_bytes` of records fill whole 512-byte sectors.
pub fn padded_head(summary: &Summary, record_bytes: u64) -> Vec<u8> {
    let mut head = head(summary);
    let length = (head.len() as u64 + record_bytes).next_multiple_of(SECTOR_BYTES) - record_bytes;
    head.pop();
    head.resize(length as usize - 1, b' ');
    head.push(b'\n');
    head
}

/// Appends an encoded record to `out`.
pub fn push_record(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    out.extend_from_slice(&(key.len() as u32).to_le_bytes());
    out.extend_from_slice(&(value.len() as u32).to_le_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

/// The running checksum of a stream that is written or received.
#[derive(Debug, Clone, Default)]
pub struct Checksum(Sha256);

impl Checksum {
    /// Adds `bytes` to the checksum.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest that ends the file.
    pub fn end(self) -> [u8; CHECKSUM_BYTES] {
        self.0.finalize().into()
    }
}

/// A key and a value.
pub type Record = (Vec<u8>, Vec<u8>);

/// Reads a file of known length up to its trailing checksum, and hashes the bytes as they are read.
struct HashingReader<R> {
    from: io::Take<R>,
    checksum: Checksum,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer)?;
        self.checksum.add(&buffer[..read]);
        Ok(read)
    }
}

/// Reads a snapshot file. Its contents are unverified until [`Reader::finish`] succeeds.
pub struct Reader<R> {
    from: BufReader<HashingReader<R>>,
    summary: Summary,
}

impl<R: Read> Reader<R> {
    /// Reads the two header lines of a file of `length` bytes.
    pub fn open(file: R, length: u64) -> Result<Self, SnapshotError> {
        let content = length.saturating_sub(CHECKSUM_BYTES as u64);
        let hashing = HashingReader { from: file.take(content), checksum: Checksum::default() };
        let mut from = BufReader::with_capacity(1 << 20, hashing);
        let mut first = vec![0; FIRST_LINE.len().min(content as usize)];
        from.read_exact(&mut first)?;
        if first != FIRST_LINE.as_bytes() {
            return Err(SnapshotError::Foreign(String::from_utf8_lossy(&first).into_owned()));
        }
        let mut line = Vec::new();
        (&mut from).take(MAX_SUMMARY_BYTES).read_until(b'\n', &mut line)?;
        let summary = serde_json::from_slice(&line);
        let summary = summary.map_err(|_| SnapshotError::Damaged("invalid summary on line 2"))?;
        Ok(Self { from, summary })
    }

    /// Returns the file's summary, which is not verified yet.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Reads the next record, or returns `None` at the end.
    pub fn record(&mut self) -> Result<Option<Record>, SnapshotError> {
        if self.from.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let (key, value) = (self.length()?, self.length()?);
        Ok(Some((self.bytes(key)?, self.bytes(value)?)))
    }

    fn length(&mut self) -> Result<u32, SnapshotError> {
        let mut length = [0; 4];
        self.from.read_exact(&mut length).map_err(read_error)?;
        let length = u32::from_le_bytes(length);
        if length > MAX_RECORD_BYTES {
            Err(SnapshotError::Damaged("a record is too long"))
        } else {
            Ok(length)
        }
    }

    fn bytes(&mut self, length: u32) -> Result<Vec<u8>, SnapshotError> {
        let mut bytes = vec![0; length as usize];
        self.from.read_exact(&mut bytes).map_err(read_error)?;
        Ok(bytes)
    }

    /// Reads the rest of the file and verifies the checksum.
    pub fn finish(mut self) -> Result<Summary, SnapshotError> {
        io::copy(&mut self.from, &mut io::sink())?;
        let HashingReader { from, checksum } = self.from.into_inner();
        let mut recorded = [0; CHECKSUM_BYTES];
        from.into_inner().read_exact(&mut recorded).map_err(read_error)?;
        if checksum.end() == recorded {
            Ok(self.summary)
        } else {
            Err(SnapshotError::Damaged("checksum mismatch"))
        }
    }
}

fn read_error(error: io::Error) -> SnapshotError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => SnapshotError::Damaged("the file is truncated"),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> Vec<u8> {
        let summary = Summary { revision: 7, keys: 2, cluster_name: "c".into(), ..Summary::default() };
        let mut file = head(&summary);
        push_record(&mut file, b"a", b"one");
        push_record(&mut file, b"b", b"");
        let mut checksum = Checksum::default();
        checksum.add(&file);
        file.extend(checksum.end());
        file
    }

    fn read(file: &[u8]) -> Result<(Summary, Vec<Record>), SnapshotError> {
        let mut reader = Reader::open(file, file.len() as u64)?;
        let mut records = Vec::new();
        while let Some(record) = reader.record()? {
            records.push(record);
        }
        Ok((reader.finish()?, records))
    }

    #[test]
    fn what_was_written_is_read() {
        let (summary, records) = read(&file()).unwrap();
        assert_eq!((summary.revision, summary.keys), (7, 2));
        assert_eq!(records, [(b"a".to_vec(), b"one".to_vec()), (b"b".to_vec(), vec![])]);
        // Whoever is interested in the summary alone reads it and checks the rest.
        let file = file();
        assert_eq!(Reader::open(&file[..], file.len() as u64).unwrap().finish().unwrap(), summary);
    }

    #[test]
    fn a_padded_file_has_etcds_length_for_every_size_of_its_records() {
        let summary = Summary { revision: 7, ..Summary::default() };
        for size in 0..SECTOR_BYTES as usize {
            let (value, mut records) = (vec![b' '; size], Vec::new());
            push_record(&mut records, b"k", &value);
            let mut file = [padded_head(&summary, records.len() as u64), records].concat();
            let mut checksum = Checksum::default();
            checksum.add(&file);
            file.extend(checksum.end());
            assert_eq!(file.len() % 512, 32, "value of {size} bytes");
            assert_eq!(read(&file).unwrap(), (summary.clone(), vec![(b"k".to_vec(), value)]));
        }
    }

    #[test]
    fn verification_reports_the_offset_of_the_invalid_part() {
        let mut file = file();
        let error = |file: &[u8]| verify(file, file.len() as u64).unwrap_err().to_string();
        let end = file.len() - CHECKSUM_BYTES;
        assert_eq!(verify(&file[..], file.len() as u64).unwrap().revision, 7);
        let truncated = format!("offset {}: the snapshot is damaged: the file is truncated", end - 9);
        assert_eq!(error(&file[..file.len() - 1]), truncated);
        assert!(error(&file[..60]).starts_with("offset 21: ") && error(&file[1..]).starts_with("offset 0: "));
        file[end - 1] ^= 1;
        assert_eq!(error(&file), format!("offset {end}: the snapshot is damaged: checksum mismatch"));
    }

    #[test]
    fn every_cut_and_every_changed_byte_is_noticed() {
        let file = file();
        for length in 0..file.len() {
            assert!(read(&file[..length]).is_err(), "cut at {length}");
        }
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 0x10;
            assert!(read(&changed).is_err(), "byte {at}");
        }
        assert!(matches!(read(&[b'x'; 99]), Err(SnapshotError::Foreign(_))));
    }
}
