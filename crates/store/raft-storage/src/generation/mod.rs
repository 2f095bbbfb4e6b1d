//! Stores checkpoint generations. A generation is the state at one log position, or the part of it that is not in
//! [tables](crate::table). It is written once and never modified.
//!
//! Its (key, value) records are in ascending key order and are split into 7 KiB blocks (see `stream`).
//! [`SledGenerations`] stores the blocks as the values of a sled tree, and [`DiskGenerations`] in a single file.
//!
//! A generation is built under a temporary name, synced, read back and verified, and only then renamed. Everything in
//! [`Generations::list`] was therefore complete when it was written. Later corruption is detected when it is read.

mod disk;
mod read_ahead;
mod sled;
mod stream;
#[cfg(test)]
mod tests;
mod tree;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_types::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::wal::Position;

pub use self::disk::DiskGenerations;
pub use self::sled::SledGenerations;

/// A key and a value of a checkpoint.
pub type Record = (Vec<u8>, Vec<u8>);

/// The description of a completed generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Generation {
    /// The file or directory name.
    pub name: String,
    /// The sequence number; higher is newer.
    pub number: u64,
    /// The log position at which the state was captured.
    pub position: Position,
    /// The number of records.
    pub records: u64,
    /// The total size of the records' keys and values.
    pub bytes: u64,
    /// The CRC-32C of the record stream.
    pub checksum: u32,
    /// The number of blocks.
    pub blocks: u64,
    /// Opaque metadata that the caller stored with the records.
    pub extra: Vec<u8>,
}

/// A generation in the directory that cannot be opened.
#[derive(Debug)]
pub struct BadGeneration {
    /// The file or directory name.
    pub name: String,
    /// The error from reading its description.
    pub error: GenerationError,
}

/// A failure to build or read a generation.
#[derive(Debug, Error)]
pub enum GenerationError {
    /// The stored data is corrupt.
    #[error("checkpoint {} is damaged: {what}", path.display())]
    Damaged {
        /// The generation's path.
        path: PathBuf,
        /// A description of the corruption.
        what: String,
    },
    /// A disk or sled operation failed.
    #[error("checkpoint {}: {source}", path.display())]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The iterator that supplies the records returned an error.
    #[error("failed to read the records for the checkpoint: {0}")]
    Source(io::Error),
    /// The records to write are not in ascending key order.
    #[error("checkpoint record {0} is out of order")]
    NotSorted(u64),
}

impl GenerationError {
    /// True if the disk or its quota is full, which says nothing about the generation.
    pub fn is_out_of_space(&self) -> bool {
        let is_full = |kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        matches!(self, Self::Io { source, .. } if is_full(source.kind()))
    }

    fn io(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::Io { path: path.to_owned(), source }
    }

    fn damaged(path: &Path, what: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_owned(), what: what.into() }
    }
}

/// The records of a generation, in order. An error ends the stream. A wrong count or checksum is reported at the end,
/// so the records are valid only if the stream ends without an error.
pub type RecordStream = Box<dyn Iterator<Item = Result<Record, GenerationError>> + Send>;

/// A generation that is being written. Dropping it before `finish` deletes its files.
pub trait GenerationWriter: Send {
    /// Appends a record. Its key must be greater than all earlier keys.
    fn push(&mut self, record: Record) -> Result<(), GenerationError>;

    /// Syncs and verifies the generation, and publishes it as the newest.
    fn finish(self: Box<Self>) -> Result<Generation, GenerationError>;
}

/// A directory of generations.
pub trait Generations: Send + Sync {
    /// Starts a new generation. Fails if another checkpoint is being written.
    fn begin(&self, position: Position, extra: &[u8]) -> Result<Box<dyn GenerationWriter>, GenerationError>;

    /// Writes and publishes a new generation from `records`.
    fn build(
        &self,
        position: Position,
        extra: &[u8],
        records: &mut dyn Iterator<Item = io::Result<Record>>,
    ) -> Result<Generation, GenerationError> {
        let mut writer = self.begin(position, extra)?;
        for record in records {
            writer.push(record.map_err(GenerationError::Source)?)?;
        }
        writer.finish()
    }

    /// Lists all generations, newest first, including those whose description is unreadable.
    fn list(&self) -> Result<Vec<Result<Generation, BadGeneration>>, GenerationError>;

    /// Opens a generation for reading its records.
    fn open(&self, generation: &Generation) -> Result<RecordStream, GenerationError>;

    /// Deletes a generation, for example because it is corrupt.
    fn remove(&self, name: &str) -> Result<(), GenerationError>;

    /// Keeps the `keep` newest generations with a readable description, and deletes all older ones.
    fn prune(&self, keep: usize) -> Result<(), GenerationError> {
        let mut good = 0;
        for found in self.list()? {
            let name = match &found {
                Ok(generation) => &generation.name,
                Err(bad) => &bad.name,
            };
            if good >= keep {
                self.remove(name)?;
            }
            good += usize::from(found.is_ok());
        }
        Ok(())
    }

    /// Reads a whole generation and checks its record count, order and checksum.
    fn verify(&self, generation: &Generation) -> Result<(), GenerationError> {
        read_all(self.open(generation)?)
    }
}

/// Ensures that only one generation at a time is written in a directory.
struct WriterGuard(Arc<AtomicBool>);

impl WriterGuard {
    fn take(flag: &Arc<AtomicBool>, dir: &Path) -> Result<Self, GenerationError> {
        if flag.swap(true, Ordering::Acquire) {
            let busy = io::Error::new(io::ErrorKind::ResourceBusy, "another checkpoint is being written");
            return Err(GenerationError::io(dir)(busy));
        }
        Ok(Self(flag.clone()))
    }
}

impl Drop for WriterGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Yields the records up to the first error, and stores that error in `error`.
pub fn until_error(
    stream: RecordStream,
    error: &mut Option<GenerationError>,
) -> impl Iterator<Item = Record> {
    stream.map_while(move |record| record.map_err(|e| *error = Some(e)).ok())
}

const META_VERSION: u16 = 1;
const PREFIX: &str = "generation-";
const BUILDING: &str = ".building";
/// Maximum size of a description. This code never writes a larger one.
const MAX_META_BYTES: u64 = 17 << 20;

/// A generation's description, version 1. It is frozen: a change needs a new struct.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct MetaV1 {
    number: u64,
    position: Position,
    records: u64,
    bytes: u64,
    checksum: u32,
    blocks: u64,
    extra: Vec<u8>,
}

impl MetaV1 {
    fn new(number: u64, position: Position, extra: &[u8], totals: stream::Totals) -> Self {
        let stream::Totals { records, bytes, checksum, blocks } = totals;
        Self { number, position, records, bytes, checksum, blocks, extra: extra.to_vec() }
    }

    fn check_number(&self, number: u64, path: &Path) -> Result<(), GenerationError> {
        if self.number == number {
            return Ok(());
        }
        Err(GenerationError::damaged(path, format!("it was renamed from generation {}", self.number)))
    }
}

impl From<MetaV1> for Generation {
    fn from(meta: MetaV1) -> Self {
        let MetaV1 { number, position, records, bytes, checksum, blocks, extra } = meta;
        Self { name: name_of(number), number, position, records, bytes, checksum, blocks, extra }
    }
}

fn encode_meta<T: Serialize>(version: u16, meta: &T, path: &Path) -> Result<Vec<u8>, GenerationError> {
    codec::encode(version, meta)
        .map_err(|e| GenerationError::io(path)(io::Error::new(io::ErrorKind::InvalidInput, e)))
}

fn decode_meta<T: DeserializeOwned>(version: u16, bytes: &[u8], path: &Path) -> Result<T, GenerationError> {
    codec::decode(version, bytes)
        .map_err(|e| GenerationError::damaged(path, format!("failed to decode its description: {e}")))
}

fn name_of(number: u64) -> String {
    format!("{PREFIX}{number:016x}")
}

fn number_of(name: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()?;
    (name_of(number) == name).then_some(number)
}

fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(BUILDING).is_some_and(|name| number_of(name).is_some())
}

/// Numbers of the finished generations among `names`, newest first.
fn numbers(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| number_of(name)).collect();
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    numbers
}

/// Reads all records and returns the first error.
fn read_all(
    mut records: impl Iterator<Item = Result<Record, GenerationError>>,
) -> Result<(), GenerationError> {
    records.try_for_each(|record| record.map(drop))
}

/// Checks that a new generation's description reads back as it was written.
fn check_description<T: PartialEq>(found: &T, expected: &T, path: &Path) -> Result<(), GenerationError> {
    if found == expected {
        return Ok(());
    }
    Err(GenerationError::damaged(path, "the description read back differs from the one written"))
}
