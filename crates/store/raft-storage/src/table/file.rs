//! Defines a table's file, format version 1, and reads it. Integers are little-endian.
//!
//! ```text
//! file      = "METATABL" | version u16 | records | directory | trailer
//! record    = crc32c of the id and the payload u32 | payload
//! directory = for each record, by ascending id: id (i64, u64) | payload length u32
//! trailer   = number of records u32 | crc32c of the directory u32
//! ```

use std::io;
use std::iter::Peekable;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use rustix::io::Errno;

use super::{RecordId, TableError, TableName};
use crate::disk::{Disk, DiskFile, OpenMode};

pub(super) const HEADER: &[u8; 10] = b"METATABL\x01\x00";
pub(super) const CHECKSUM_BYTES: usize = 4;
pub(super) const ENTRY_BYTES: usize = 20;
pub(super) const TRAILER_BYTES: u64 = 8;
/// Unwanted records up to this size are read along with their neighbors, to save a system call.
const MAX_GAP_BYTES: u32 = 16 * 1024;

/// An open table. It keeps its directory in memory, and holds no file descriptor between reads.
pub struct Table {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    name: TableName,
    pub(super) ids: Vec<RecordId>,
    /// The offset of each record, and of the end of the last.
    pub(super) offsets: Vec<u32>,
    pub(super) checksum: u32,
}

impl Table {
    /// Returns a table without records, and does not touch the file.
    pub(super) fn empty(disk: Arc<dyn Disk>, path: PathBuf, name: TableName) -> Self {
        Self { disk, path, name, ids: Vec::new(), offsets: Vec::new(), checksum: 0 }
    }

    pub(super) fn open(disk: Arc<dyn Disk>, path: PathBuf, name: TableName) -> Result<Self, TableError> {
        let mut table = Self::empty(disk, path, name);
        let file = table.file()?;
        let len = file.len().map_err(|error| table.failed(error))?;
        if table.read_at(&*file, 0, HEADER.len())? != HEADER[..] {
            return Err(table.damaged("it has an invalid header, or a newer format"));
        }
        let trailer_at = len.saturating_sub(TRAILER_BYTES);
        let mut trailer = table.read_at(&*file, trailer_at, TRAILER_BYTES as usize)?;
        let (count, checksum) = (trailer.get_u32_le() as usize, trailer.get_u32_le());
        let directory_at = trailer_at.checked_sub(count as u64 * ENTRY_BYTES as u64);
        let directory_at = directory_at.ok_or_else(|| table.damaged("invalid number of records"))?;
        let directory = table.read_at(&*file, directory_at, count * ENTRY_BYTES)?;
        let end = table.set_directory(&directory);
        if table.checksum != checksum {
            return Err(table.damaged("checksum mismatch in its directory"));
        }
        if end != Some(directory_at) {
            return Err(table.damaged("its directory does not match its records"));
        }
        Ok(table)
    }

    /// Decodes a directory. Returns the offset at which its records end, or `None` if its ids do not ascend.
    pub(super) fn set_directory(&mut self, directory: &[u8]) -> Option<u64> {
        let (mut offset, count) = (HEADER.len() as u32, directory.len() / ENTRY_BYTES);
        (self.ids, self.offsets) = (Vec::with_capacity(count), Vec::with_capacity(count + 1));
        self.offsets.push(offset);
        for entry in directory.as_chunks::<ENTRY_BYTES>().0 {
            let mut entry = entry.as_slice();
            self.ids.push((entry.get_i64_le(), entry.get_u64_le()));
            offset = offset.saturating_add(entry.get_u32_le()).saturating_add(CHECKSUM_BYTES as u32);
            self.offsets.push(offset);
        }
        self.checksum = crc32c::crc32c(directory);
        self.ids.is_sorted_by(|a, b| a < b).then_some(offset.into())
    }

    /// The table's name.
    pub fn name(&self) -> TableName {
        self.name
    }

    /// The ids of the records, ascending. The other methods address a record by its index in this list.
    pub fn ids(&self) -> &[RecordId] {
        &self.ids
    }

    /// Returns the index of a record.
    pub fn find(&self, id: RecordId) -> Option<usize> {
        let is_inside = self.ids.first().is_some_and(|first| *first <= id) && self.ids.last() >= Some(&id);
        is_inside.then(|| self.ids.binary_search(&id).ok())?
    }

    /// The space that a record takes in the file.
    pub fn bytes_of(&self, index: usize) -> u64 {
        u64::from(self.offsets[index + 1] - self.offsets[index]) + ENTRY_BYTES as u64
    }

    /// The length of a record's payload.
    pub fn payload_len(&self, index: usize) -> u32 {
        self.offsets[index + 1] - self.offsets[index] - CHECKSUM_BYTES as u32
    }

    /// Takes the next indexes whose records fit into `max_bytes`, and at least one.
    pub fn take_indexes(
        &self,
        indexes: &mut Peekable<impl Iterator<Item = usize>>,
        max_bytes: u64,
    ) -> Vec<usize> {
        let mut bytes = 0;
        let mut fits = |index: &usize| {
            let is_first = bytes == 0;
            bytes += self.bytes_of(*index);
            is_first || bytes <= max_bytes
        };
        std::iter::from_fn(|| indexes.next_if(&mut fits)).collect()
    }

    /// The space that all records take.
    pub fn bytes(&self) -> u64 {
        u64::from(self.offsets[self.ids.len()] - self.offsets[0]) + (self.ids.len() * ENTRY_BYTES) as u64
    }

    /// Reads and verifies the payloads of records, whose indexes must ascend.
    pub fn read(&self, indexes: &[usize]) -> Result<Vec<Bytes>, TableError> {
        let file = self.file()?;
        let mut payloads = Vec::with_capacity(indexes.len());
        for run in indexes.chunk_by(|a, b| self.offsets[*b] - self.offsets[a + 1] <= MAX_GAP_BYTES) {
            let (start, end) = (self.offsets[run[0]], self.offsets[run[run.len() - 1] + 1]);
            let bytes = self.read_at(&*file, start.into(), (end - start) as usize)?;
            for &index in run {
                let [from, to] = [index, index + 1].map(|index| (self.offsets[index] - start) as usize);
                let mut record = bytes.slice(from..to);
                if record.get_u32_le() != record_checksum(self.ids[index], &record) {
                    return Err(self.damaged(format!("checksum mismatch at offset {}", self.offsets[index])));
                }
                payloads.push(record);
            }
        }
        Ok(payloads)
    }

    /// Returns the error for damage to this table.
    pub fn damaged(&self, what: impl Into<String>) -> TableError {
        TableError::Damaged { name: self.name, path: self.path.clone(), what: what.into() }
    }

    pub(super) fn file(&self) -> Result<Box<dyn DiskFile>, TableError> {
        self.disk.open(&self.path, OpenMode::Read).map_err(|error| self.failed(error))
    }

    pub(super) fn read_at(&self, file: &dyn DiskFile, offset: u64, len: usize) -> Result<Bytes, TableError> {
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, offset).map_err(|error| self.failed(error))?;
        Ok(bytes.into())
    }

    pub(super) fn failed(&self, error: io::Error) -> TableError {
        // File systems report corrupt metadata as EBADMSG or EUCLEAN.
        let is_media_error =
            matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN));
        match error.kind() {
            io::ErrorKind::NotFound => self.damaged("the file is missing"),
            io::ErrorKind::UnexpectedEof => self.damaged("the file is truncated"),
            _ if is_media_error => self.damaged(error.to_string()),
            _ => TableError::io(&self.path)(error),
        }
    }
}

/// Appends an entry to a directory.
pub(super) fn put_entry(directory: &mut Vec<u8>, (revision, number): RecordId, len: u32) {
    directory.put_i64_le(revision);
    directory.put_u64_le(number);
    directory.put_u32_le(len);
}

pub(super) fn record_checksum((revision, number): RecordId, payload: &[u8]) -> u32 {
    let mut id = [0; 16];
    let mut rest = &mut id[..];
    rest.put_i64_le(revision);
    rest.put_u64_le(number);
    crc32c::crc32c_append(crc32c::crc32c(&id), payload)
}
