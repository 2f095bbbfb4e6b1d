//! One sled database: blocks go in once, in order, and come out in order.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use super::Scratch;
use crate::generation::GenerationError;
use crate::generation::stream::BlockSource;

/// Keys that a leaf of sled's tree has before it is split.
const LEAF_KEYS: u64 = 17;
/// sled's own cache; no block is wanted again once the next one was.
const SLED_CACHE_BYTES: u64 = 16 << 20;
/// How often a reader asks for each block. sled's cache has 256 parts, and each forgets only after 64 looks at its leaves,
/// whatever its size: an iterator, which looks at a leaf once, keeps 1.8 GiB. So many looks make 64 a leaf.
const LOOKS: u64 = 64 / (LEAF_KEYS - 1);
/// The file that has everything, and that sled locks.
pub(super) const DATA: &str = "db";

fn config(path: &Path) -> sled::Config {
    sled::Config::new()
        .path(path)
        .cache_capacity(SLED_CACHE_BYTES)
        .flush_every_ms(None)
        .mode(sled::Mode::HighThroughput)
}

/// Runs sled code: its panics are damage, its errors too unless they are the system's.
fn guarded<T>(path: &Path, f: impl FnOnce() -> sled::Result<T>) -> Result<T, GenerationError> {
    match catch_unwind(AssertUnwindSafe(f)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(e))) => Err(GenerationError::io(path)(e)),
        Ok(Err(e)) => Err(GenerationError::damaged(path, e.to_string())),
        Err(_) => Err(GenerationError::damaged(path, "sled panicked over it")),
    }
}

/// Writes blocks into a fresh database. Closing one may panic too.
///
/// sled splits a leaf when a 17th key comes, and writes both halves again with all that is in them. So each key comes
/// first, without a block; the block follows when its leaf is whole. Then every block is written once.
pub(super) struct BlockWriter {
    path: PathBuf,
    db: Option<sled::Db>,
    /// The checksums of the blocks written.
    pub checksums: Vec<u32>,
    /// Keys in the database: those of the blocks, and some ahead of them.
    keys: u64,
}

impl BlockWriter {
    pub fn create(path: &Path) -> Result<Self, GenerationError> {
        let db = guarded(path, || config(path).create_new(true).open())?;
        Ok(Self { path: path.to_owned(), db: Some(db), checksums: Vec::new(), keys: 0 })
    }

    pub fn block(&mut self, number: u64, block: Vec<u8>) -> Result<(), GenerationError> {
        let Some(db) = &self.db else { return Ok(()) };
        self.checksums.extend(block.first_chunk().map(|checksum| u32::from_le_bytes(*checksum)));
        let keys = self.keys..number + 1 + LEAF_KEYS;
        guarded(&self.path, || {
            for key in keys.clone() {
                db.insert(key.to_be_bytes(), &[])?;
            }
            db.insert(number.to_be_bytes(), block)
        })?;
        self.keys = keys.end;
        Ok(())
    }

    /// Takes out the keys that got no block, and closes the database.
    pub fn close(&mut self) -> Result<(), GenerationError> {
        let Some(db) = self.db.take() else { return Ok(()) };
        let unused = self.checksums.len() as u64..self.keys;
        guarded(&self.path, || {
            for key in unused.rev() {
                db.remove(key.to_be_bytes())?;
            }
            db.flush()
        })?;
        guarded(&self.path, move || {
            drop(db);
            Ok(())
        })?;
        wait_until_closed(&self.path)
    }
}

/// Waits for sled's threads: they hold a database's file, and the lock on it, until their last write is done, a moment
/// after it is closed.
pub(super) fn wait_until_closed(database: &Path) -> Result<(), GenerationError> {
    File::open(database.join(DATA)).and_then(|file| file.lock()).map_err(GenerationError::io(database))
}

impl Drop for BlockWriter {
    fn drop(&mut self) {
        let db = self.db.take();
        // It is thrown away with what it wrote.
        let _ = catch_unwind(AssertUnwindSafe(move || drop(db)));
    }
}

/// The blocks of a database, in order.
pub(super) struct SledBlocks {
    db: Option<sled::Db>,
    /// The number of the next block.
    next: u64,
    path: PathBuf,
    /// The directory that goes away with this reader, if it has one of its own.
    _copy: Option<Scratch>,
}

impl SledBlocks {
    pub fn open(database: &Path, copy: Option<Scratch>) -> Result<Self, GenerationError> {
        guarded(database, || {
            let db = config(database).open()?;
            Ok(Self { db: Some(db), next: 0, path: database.to_owned(), _copy: copy })
        })
    }
}

impl BlockSource for SledBlocks {
    fn next_block(&mut self) -> Option<Result<Vec<u8>, GenerationError>> {
        // A block that is missing ends them, which the decoder notices: it counts.
        let (db, key) = (self.db.as_ref()?, self.next.to_be_bytes());
        self.next += 1;
        let found = guarded(&self.path, || (0..LOOKS).try_fold(None, |_, _| db.get(key)));
        found.map(|block| block.map(|block| block.to_vec())).transpose()
    }
}

impl Drop for SledBlocks {
    fn drop(&mut self) {
        let db = self.db.take();
        // A panic while closing it says nothing about the generation.
        let _ = catch_unwind(AssertUnwindSafe(move || drop(db)));
    }
}
