//! Writes blocks to a sled database once, in order, and reads them back in order.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use super::Scratch;
use crate::generation::GenerationError;
use crate::generation::stream::BlockSource;

/// The number of keys at which sled splits a leaf.
const LEAF_KEYS: u64 = 17;
/// The size of sled's cache. It is small because blocks are accessed sequentially.
const SLED_CACHE_BYTES: u64 = 16 << 20;
/// How many times a reader fetches each block. sled's cache has 256 shards, and each evicts only after 64 accesses,
/// regardless of the configured size. An iterator accesses each leaf once, so it would keep 1.8 GiB cached. This many
/// reads per block add up to 64 per leaf.
const READS_PER_BLOCK: u64 = 64 / (LEAF_KEYS - 1);
/// The name of sled's data file, which sled also locks.
pub(super) const DATA: &str = "db";

fn config(path: &Path) -> sled::Config {
    sled::Config::new()
        .path(path)
        .cache_capacity(SLED_CACHE_BYTES)
        .flush_every_ms(None)
        .mode(sled::Mode::HighThroughput)
}

/// Runs sled code and converts its failures. I/O errors are passed on; other errors and panics count as corruption.
fn guarded<T>(path: &Path, f: impl FnOnce() -> sled::Result<T>) -> Result<T, GenerationError> {
    match catch_unwind(AssertUnwindSafe(f)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(e))) => Err(GenerationError::io(path)(e)),
        Ok(Err(e)) => Err(GenerationError::damaged(path, e.to_string())),
        Err(_) => Err(GenerationError::damaged(path, "sled panicked while accessing it")),
    }
}

/// Writes blocks into a new database. Closing is guarded too, because sled may panic there.
///
/// sled splits a leaf at its 17th key and rewrites both halves with their values. Keys are therefore inserted ahead
/// with empty values, and each block follows once its leaf has been split. That way every block is written once.
pub(super) struct BlockWriter {
    path: PathBuf,
    db: Option<sled::Db>,
    /// The number of blocks written.
    blocks: u64,
    /// The number of keys inserted so far, including the empty ones ahead of the blocks.
    keys: u64,
}

impl BlockWriter {
    pub(crate) fn create(path: &Path) -> Result<Self, GenerationError> {
        let db = guarded(path, || config(path).create_new(true).open())?;
        Ok(Self { path: path.to_owned(), db: Some(db), blocks: 0, keys: 0 })
    }

    pub(crate) fn block(&mut self, number: u64, block: Vec<u8>) -> Result<(), GenerationError> {
        let Some(db) = &self.db else { return Ok(()) };
        self.blocks = number + 1;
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

    /// Removes the keys that received no block, and closes the database.
    pub(crate) fn close(&mut self) -> Result<(), GenerationError> {
        let Some(db) = self.db.take() else { return Ok(()) };
        let unused = self.blocks..self.keys;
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

/// Waits until sled's background threads release the lock on the data file. They hold it until their last write
/// completes, shortly after the database is closed.
pub(super) fn wait_until_closed(database: &Path) -> Result<(), GenerationError> {
    File::open(database.join(DATA)).and_then(|file| file.lock()).map_err(GenerationError::io(database))
}

impl Drop for BlockWriter {
    fn drop(&mut self) {
        let db = self.db.take();
        // The unfinished database is about to be deleted, so a panic does not matter.
        let _ = catch_unwind(AssertUnwindSafe(move || drop(db)));
    }
}

/// Reads the blocks of a database in order, through sled.
pub(super) struct SledBlocks {
    db: Option<sled::Db>,
    /// The number of the next block.
    next: u64,
    path: PathBuf,
    /// The temporary copy that this reader opened, if any. It is deleted on drop.
    _copy: Option<Scratch>,
}

impl SledBlocks {
    pub(crate) fn open(database: &Path, copy: Option<Scratch>) -> Result<Self, GenerationError> {
        guarded(database, || {
            let db = config(database).open()?;
            Ok(Self { db: Some(db), next: 0, path: database.to_owned(), _copy: copy })
        })
    }
}

impl BlockSource for SledBlocks {
    fn next_block(&mut self) -> Option<Result<Vec<u8>, GenerationError>> {
        // A missing block ends the stream early. The decoder detects that from the block count.
        let (db, key) = (self.db.as_ref()?, self.next.to_be_bytes());
        self.next += 1;
        let found = guarded(&self.path, || (0..READS_PER_BLOCK).try_fold(None, |_, _| db.get(key)));
        found.map(|block| block.map(|block| block.to_vec())).transpose()
    }
}

impl Drop for SledBlocks {
    fn drop(&mut self) {
        let db = self.db.take();
        // A panic while closing does not mean that the generation is corrupt.
        let _ = catch_unwind(AssertUnwindSafe(move || drop(db)));
    }
}
