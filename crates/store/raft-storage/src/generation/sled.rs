//! Stores each generation as a sled database, in the only way that lets sled 0.34 survive any power failure. One thread
//! writes a new directory, then flushes and closes the database. Every file and directory is synced, and the directory
//! is renamed and never written again.
//!
//! ```text
//! generation-0000000000000001/
//!     DESCRIPTION      position, counts, checksum, extra; length and crc32c of every file of the database
//!     sled/            block number u64 big-endian -> block (see `database`)
//! ```
//!
//! This works around the following behavior of sled 0.34:
//!
//! * `flush` is not durable on Linux. All files and directories are synced after the database is closed.
//! * Pages over 128 KiB become files in `blobs/` that are never synced. Blocks are therefore 7 KiB, and `blobs/` must
//!   be empty.
//! * Corrupt files make sled panic, allocate without bound, or silently drop data. Files are verified before sled opens
//!   them, panics are caught, and the stream's counts are checked.
//! * Opening a database modifies it. A new generation is read back before its files are checksummed. Later readers
//!   open a private copy, so a power failure during a load cannot damage a generation.

mod database;
mod upgrade;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use self::database::{BlockWriter, SledBlocks, wait_until_closed};
use super::read_ahead::ReadAhead;
use super::stream::{RecordDecoder, RecordEncoder, Totals};
use super::tree::{self, FileSum};
use super::{
    BUILDING, BadGeneration, Generation, GenerationError, GenerationWriter, Generations, META_VERSION,
    MetaV1, Record, RecordStream, WriterGuard, check_description, decode_meta, encode_meta, is_unfinished,
    name_of, number_of, numbers, read_all,
};
use crate::wal::Position;

const DESCRIPTION: &str = "DESCRIPTION";
const SLED_DIR: &str = "sled";
const BLOBS_DIR: &str = "blobs";
const READING: &str = ".reading";

/// The contents of `DESCRIPTION`, version 1. It is frozen: a change needs a new struct.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DescriptionV1 {
    meta: MetaV1,
    files: BTreeMap<String, FileSum>,
}

/// Stores checkpoint generations as sled databases in a directory of the real file system.
pub struct SledGenerations {
    dir: Arc<Directory>,
    writing: Arc<AtomicBool>,
}

/// The generations' directory, shared by readers and the writer.
struct Directory {
    path: PathBuf,
    readers: AtomicU64,
    on_commit: Box<dyn Fn(Duration) + Send + Sync>,
}

impl SledGenerations {
    /// Opens a directory, creating it if needed, and removes the files of interrupted builds and loads.
    ///
    /// Passes the duration of each commit to `on_commit`. A commit is the rename and the directory sync that publish a
    /// generation. Its data is already synced then, so its size does not matter.
    pub fn open_dir(
        dir: &Path,
        on_commit: impl Fn(Duration) + Send + Sync + 'static,
    ) -> Result<Self, GenerationError> {
        let failed = GenerationError::io(dir);
        tree::create_dir_all(dir).map_err(failed)?;
        for name in tree::names(dir).map_err(failed)? {
            if is_unfinished(&name) || name.ends_with(READING) {
                std::fs::remove_dir_all(dir.join(name)).map_err(failed)?;
            }
        }
        tree::sync_dir(dir).map_err(failed)?;
        let dir = Arc::new(Directory {
            path: dir.to_owned(),
            readers: AtomicU64::new(0),
            on_commit: Box::new(on_commit),
        });
        Ok(Self { dir, writing: Arc::default() })
    }
}

impl Directory {
    fn begin(
        self: &Arc<Self>,
        position: Position,
        extra: &[u8],
        guard: WriterGuard,
    ) -> Result<SledWriter, GenerationError> {
        let names = tree::names(&self.path).map_err(GenerationError::io(&self.path))?;
        let number = numbers(&names).first().map_or(1, |newest| newest + 1);
        let path = self.path.join(name_of(number) + BUILDING);
        let failed = GenerationError::io(&path);
        if path.exists() {
            std::fs::remove_dir_all(&path).map_err(failed)?;
        }
        std::fs::create_dir(&path).map_err(failed)?;
        let scratch = Scratch(path);
        let blocks = BlockWriter::create(&scratch.0.join(SLED_DIR))?;
        let encoder = RecordEncoder::default();
        let (dir, extra) = (self.clone(), extra.to_vec());
        Ok(SledWriter { dir, number, position, extra, encoder, blocks, scratch, _guard: guard })
    }

    /// Opens a private copy of a database. On a full disk the copy goes to the system's temporary directory or to
    /// shared memory, so that the replica can still start and free space.
    fn blocks(&self, path: &Path, description: &DescriptionV1) -> Result<SledBlocks, GenerationError> {
        let reader = self.readers.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}-{reader}{READING}", name_of(description.meta.number));
        match open_copy(path, description, self.path.join(&name)) {
            Err(full) if full.is_out_of_space() => {
                let unique = format!("metastore-{}-{:p}-{name}", std::process::id(), self);
                let mut elsewhere = [std::env::temp_dir(), "/dev/shm".into()].into_iter();
                elsewhere.find_map(|dir| open_copy(path, description, dir.join(&unique)).ok()).ok_or(full)
            }
            opened => opened,
        }
    }
}

/// Copies the database to the new directory `copy`, verifying each file as it is copied, and opens it there.
fn open_copy(path: &Path, description: &DescriptionV1, copy: PathBuf) -> Result<SledBlocks, GenerationError> {
    let failed = GenerationError::io(path);
    std::fs::DirBuilder::new().mode(0o700).create(&copy).map_err(failed)?;
    let scratch = Scratch(copy.clone());
    let wrong = tree::copy_verified(&path.join(SLED_DIR), &copy, &description.files).map_err(failed)?;
    if let Some(name) = wrong {
        let what = format!("{SLED_DIR}/{name} is missing or has the wrong size or checksum");
        return Err(GenerationError::damaged(path, what));
    }
    SledBlocks::open(&copy, Some(scratch))
}

struct SledWriter {
    dir: Arc<Directory>,
    number: u64,
    position: Position,
    extra: Vec<u8>,
    encoder: RecordEncoder,
    /// Declared before `scratch`, so that the database is closed before its directory is deleted.
    blocks: BlockWriter,
    scratch: Scratch,
    _guard: WriterGuard,
}

impl GenerationWriter for SledWriter {
    fn push(&mut self, record: Record) -> Result<(), GenerationError> {
        let blocks = &mut self.blocks;
        self.encoder.push(record, &mut |number, block| blocks.block(number, block))
    }

    fn finish(self: Box<Self>) -> Result<Generation, GenerationError> {
        let Self { _guard, scratch, dir, number, position, extra, encoder, mut blocks } = *self;
        let path = scratch.0.as_path();
        let failed = GenerationError::io(path);
        let totals = encoder.finish(&mut |number, block| blocks.block(number, block))?;
        blocks.close()?;
        let sled_dir = path.join(SLED_DIR);
        let blocks = SledBlocks::open(&sled_dir, None)?;
        read_all(RecordDecoder::new(blocks, path.to_owned(), totals.clone()))?;
        wait_until_closed(&sled_dir)?;
        if !tree::names(&sled_dir.join(BLOBS_DIR)).map_err(failed)?.is_empty() {
            return Err(failed(io::Error::other("sled created blob files, which it never syncs")));
        }
        let meta = MetaV1::new(number, position, &extra, totals);
        let files = tree::sum_files(&sled_dir).map_err(failed)?;
        let description = DescriptionV1 { meta, files };
        std::fs::write(path.join(DESCRIPTION), encode_meta(META_VERSION, &description, path)?)
            .map_err(failed)?;
        tree::sync_all(path).map_err(failed)?;
        check_description(&describe(path, number)?, &description, path)?;
        let built = Generation::from(description.meta);
        let commit_start = Instant::now();
        std::fs::rename(path, dir.path.join(&built.name)).map_err(failed)?;
        // After the rename, dropping `scratch` deletes nothing.
        tree::sync_dir(&dir.path).map_err(failed)?;
        (dir.on_commit)(commit_start.elapsed());
        Ok(built)
    }
}

fn describe(path: &Path, number: u64) -> Result<DescriptionV1, GenerationError> {
    let bytes = tree::read_bounded(&path.join(DESCRIPTION)).map_err(GenerationError::io(path))?;
    let description: DescriptionV1 = decode_meta(META_VERSION, &bytes, path)?;
    description.meta.check_number(number, path)?;
    Ok(description)
}

/// A temporary directory that is deleted on drop.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, the next startup removes the directory.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Generations for SledGenerations {
    fn begin(&self, position: Position, extra: &[u8]) -> Result<Box<dyn GenerationWriter>, GenerationError> {
        let guard = WriterGuard::take(&self.writing, &self.dir.path)?;
        Ok(Box::new(self.dir.begin(position, extra, guard)?))
    }

    fn list(&self) -> Result<Vec<Result<Generation, BadGeneration>>, GenerationError> {
        let names = tree::names(&self.dir.path).map_err(GenerationError::io(&self.dir.path))?;
        let found = numbers(&names).into_iter().map(|number| {
            let name = name_of(number);
            match describe(&self.dir.path.join(&name), number) {
                Ok(description) => Ok(description.meta.into()),
                Err(error) => Err(BadGeneration { name, error }),
            }
        });
        Ok(found.collect())
    }

    fn open(&self, generation: &Generation) -> Result<RecordStream, GenerationError> {
        let path = self.dir.path.join(&generation.name);
        let description = describe(&path, generation.number)?;
        if Generation::from(description.meta.clone()) != *generation {
            return Err(GenerationError::damaged(&path, "its description changed after it was listed"));
        }
        let failed = GenerationError::io(&path);
        let totals = Totals::of(&description.meta);
        let records = match upgrade::open_blocks(&path, &totals).map_err(failed)? {
            Some(blocks) => ReadAhead::of(path.clone(), RecordDecoder::new(blocks, path.clone(), totals)),
            None => {
                let blocks = self.dir.blocks(&path, &description)?;
                ReadAhead::of(path.clone(), RecordDecoder::new(blocks, path.clone(), totals))
            }
        };
        Ok(Box::new(records.map_err(failed)?))
    }

    fn remove(&self, name: &str) -> Result<(), GenerationError> {
        let path = self.dir.path.join(name);
        let failed = GenerationError::io(&path);
        if number_of(name).is_none() {
            return Err(failed(io::ErrorKind::InvalidInput.into()));
        }
        // Rename it first, so that a partly deleted generation is not mistaken for a corrupt one.
        let deleting = self.dir.path.join(format!("{name}{BUILDING}"));
        std::fs::rename(&path, &deleting).map_err(failed)?;
        tree::sync_dir(&self.dir.path).map_err(failed)?;
        std::fs::remove_dir_all(&deleting).map_err(failed)?;
        tree::sync_dir(&self.dir.path).map_err(failed)
    }
}
