//! Reads what remains of a damaged table, and replaces its file.
//!
//! A repaired table keeps its name and its directory, so every checkpoint and every reader that has it stays valid.
//! The new file is renamed over the old one: a crash leaves either.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};

use super::file::{CHECKSUM_BYTES, ENTRY_BYTES, HEADER, TRAILER_BYTES, put_entry, record_checksum};
use super::writer::Unfinished;
use super::{Kind, RecordId, Selection, Table, TableError, TableName, Tables};
use crate::disk::{DiskFile, OpenMode};

/// Bytes that are copied and synced at a time.
const STEP_BYTES: u64 = 1 << 20;
/// The polynomial of CRC-32C, least significant bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;

impl Table {
    /// Like [`Table::read`], but returns `None` for each damaged record instead of failing.
    pub fn read_intact(&self, indexes: &[usize]) -> Result<Vec<Option<Bytes>>, TableError> {
        match (self.read(indexes), indexes) {
            (Ok(payloads), _) => Ok(payloads.into_iter().map(Some).collect()),
            (Err(TableError::Damaged { .. }), [_]) => Ok(vec![None]),
            (Err(TableError::Damaged { .. }), _) => {
                indexes.iter().map(|index| Ok(self.read_intact(&[*index])?.remove(0))).collect()
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Returns a damaged record's payload if changing one byte makes its checksum match. Other damage passes for that
    /// with a probability of 6 in 100,000 for each KiB, so the result is no verified copy.
    pub fn read_corrected(&self, index: usize) -> Option<Vec<u8>> {
        let (checksum, record) = self.read_unverified(index)?;
        let difference = checksum ^ record_checksum(self.ids[index], &record);
        if difference.to_le_bytes().iter().filter(|byte| **byte != 0).count() <= 1 {
            // The byte is in the checksum itself.
            return Some(record.to_vec());
        }
        corrections(&record, difference).next()
    }

    /// Returns the checksum and the payload that the file has for a record, whether or not they match.
    pub fn read_unverified(&self, index: usize) -> Option<(u32, Bytes)> {
        let len = self.payload_len(index) as usize + CHECKSUM_BYTES;
        let mut record = self.read_at(&*self.file().ok()?, self.offsets[index].into(), len).ok()?;
        Some((record.get_u32_le(), record))
    }

    /// Verifies the file's header, directory and trailer, which reads of records do not touch.
    pub fn verify_directory(&self) -> Result<(), TableError> {
        let found = Self::open(self.disk.clone(), self.path.clone(), self.name())?;
        if found.checksum == self.checksum { Ok(()) } else { Err(self.damaged("it is another file")) }
    }

    /// Finds the directory that has the checksum `wanted`, ignoring the header and the trailer. It corrects one wrong
    /// byte. `count` is the number of records, rounded up to a multiple of 8.
    fn find_directory(&mut self, wanted: u32, count: usize) -> Result<bool, TableError> {
        let file = self.file()?;
        let end = file.len().map_err(|error| self.failed(error))?.saturating_sub(TRAILER_BYTES);
        let len = end.min((count * ENTRY_BYTES) as u64);
        let tail = self.read_at(&*file, end - len, len as usize)?;
        for count in count.saturating_sub(7)..=count {
            let Some(skip) = tail.len().checked_sub(count * ENTRY_BYTES) else { break };
            let (directory, at) = (&tail[skip..], end - len + skip as u64);
            let difference = crc32c::crc32c(directory) ^ wanted;
            if difference == 0 && self.set_directory(directory) == Some(at) {
                return Ok(true);
            }
            for corrected in corrections(directory, difference) {
                // A record's own checksum covers its id and its length, and so confirms the correction.
                let changed = corrected.iter().zip(directory).position(|(new, old)| new != old).unwrap_or(0);
                if self.set_directory(&corrected) == Some(at) && self.read(&[changed / ENTRY_BYTES]).is_ok() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Iterates over the ways to change one byte of `bytes` so that their CRC-32C changes by `difference`.
///
/// A CRC is linear. Running the difference backwards through the register therefore leaves only the error, in the lowest
/// byte, once it reaches the wrong byte's position.
fn corrections(bytes: &[u8], mut difference: u32) -> impl Iterator<Item = Vec<u8>> {
    (0..bytes.len()).rev().filter_map(move |at| {
        for _ in 0..8 {
            difference =
                if difference >> 31 == 1 { (difference ^ POLYNOMIAL) << 1 | 1 } else { difference << 1 };
        }
        let error = u8::try_from(difference).ok().filter(|error| *error != 0)?;
        let mut corrected = bytes.to_vec();
        corrected[at] ^= error;
        Some(corrected)
    })
}

impl Selection {
    /// Like [`Selection::open`], but tolerates damage to the file's header and trailer, and to one byte of its directory:
    /// `encoded` identifies the directory. [`Table::verify_directory`] still reports the damage.
    pub fn open_tolerantly(tables: &Tables, name: TableName, encoded: &[u8]) -> Result<Self, TableError> {
        let opened = Self::open(tables, name, encoded);
        let (Err(TableError::Damaged { .. }), Some((checksum, bits))) =
            (&opened, encoded.split_first_chunk())
        else {
            return opened;
        };
        let mut table = tables.unread(name);
        match table.find_directory(u32::from_le_bytes(*checksum), bits.len() * 8) {
            Ok(true) => drop(tables.files.lock().tables.insert(name, Some(Arc::new(table)))),
            Ok(false) | Err(TableError::Damaged { .. }) => return opened,
            Err(error) => return Err(error),
        }
        Self::open(tables, name, encoded)
    }
}

impl Tables {
    fn unread(&self, name: TableName) -> Table {
        Table::empty(self.disk.clone(), self.path(name, ""), name)
    }

    /// Returns all tables of a kind that can be opened, newest first. Any of them may have a copy of a record.
    pub fn all(&self, kind: Kind) -> Vec<Arc<Table>> {
        let names: Vec<_> =
            self.files.lock().tables.keys().rev().copied().filter(|name| name.kind == kind).collect();
        names.into_iter().filter_map(|name| self.open(name).ok()).collect()
    }

    /// Returns the first records of a file whose directory is lost. `candidates` are the ids and payload lengths of the
    /// records that it may have, by ascending id. The search ends at a record that is damaged or no candidate.
    pub fn scavenge(&self, name: TableName, candidates: &[(RecordId, u32)]) -> Vec<(RecordId, Bytes)> {
        let (table, mut found) = (self.unread(name), Vec::new());
        let Ok(file) = table.file() else { return found };
        let (mut bytes, len) = (Vec::new(), file.len().unwrap_or(0));
        while (bytes.len() as u64) < len {
            let at = bytes.len() as u64;
            let Ok(step) = table.read_at(&*file, at, STEP_BYTES.min(len - at) as usize) else { break };
            bytes.extend_from_slice(&step);
        }
        let mut rest = Bytes::from(bytes);
        rest.advance(HEADER.len().min(rest.len()));
        for &(id, len) in candidates {
            let end = CHECKSUM_BYTES + len as usize;
            if let Some(payload) = rest.get(CHECKSUM_BYTES..end)
                && rest.starts_with(&record_checksum(id, payload).to_le_bytes())
            {
                found.push((id, rest.split_to(end).split_off(CHECKSUM_BYTES)));
            }
        }
        found
    }

    /// Creates a table of records that are lost, from their ids and payload lengths by ascending id. It has no file
    /// until [`Tables::rewrite`].
    pub fn placeholder(&self, kind: Kind, records: &[(RecordId, u32)]) -> Arc<Table> {
        let mut directory = Vec::new();
        records.iter().for_each(|(id, len)| put_entry(&mut directory, *id, *len));
        let mut table = self.unread(self.next_name(kind));
        table.set_directory(&directory).expect("the ids ascend");
        let table = Arc::new(table);
        self.files.lock().tables.insert(table.name(), Some(table.clone()));
        table
    }

    /// Replaces a table's file with one that has `copies` in place of these records. Other damaged records stay damaged.
    ///
    /// Fails if the disk reports an error for a record that is live in `selection` and has no copy, because a later read
    /// may succeed.
    pub fn rewrite(
        self: &Arc<Self>,
        selection: &Selection,
        copies: &BTreeMap<RecordId, Bytes>,
    ) -> Result<(), TableError> {
        let table = selection.table();
        let old = self.disk.open(&table.path, OpenMode::Read);
        let mut new = Unfinished::create(self, table.name())?;
        for (index, id) in table.ids().iter().enumerate() {
            let len = table.payload_len(index);
            if let Some(copy) = copies.get(id).filter(|copy| copy.len() == len as usize) {
                new.push(*id, record_checksum(*id, copy), copy);
            } else {
                let mut record = vec![0; CHECKSUM_BYTES + len as usize];
                match read_remains(&old, &mut record, table.offsets[index].into()) {
                    Err(error) if selection.is_live(index) => return Err(table.failed(error)),
                    _ => new.push(*id, (&record[..]).get_u32_le(), &record[CHECKSUM_BYTES..]),
                }
            }
            if new.buffered() as u64 >= STEP_BYTES {
                new.flush()?;
            }
        }
        new.finish().map(drop)
    }
}

/// Reads as much of `record` as the file has.
fn read_remains(file: &io::Result<Box<dyn DiskFile>>, record: &mut [u8], offset: u64) -> io::Result<()> {
    let read = match file {
        Ok(file) => file.read_exact_at(record, offset),
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    };
    read.or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::UnexpectedEof => Ok(()),
        _ => Err(error),
    })
}
