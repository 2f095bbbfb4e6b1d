//! Reads the generations of feature level 5 and lower that have a *block index*: the file `PLACES`, with the positions
//! of the blocks in sled's data file.
//!
//! Such a generation holds the whole state, so the disk may have no space for the copy that sled needs. The index lets
//! the reader bypass sled, and each block has its own checksum. Without a valid index, sled reads the generation.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::vec;

use kv_types::codec;

use super::SLED_DIR;
use super::database::DATA;
use crate::generation::stream::{BLOCK_PREFIX_BYTES, BlockSource, Totals};
use crate::generation::{GenerationError, tree};

const INDEX_FILE: &str = "PLACES";
const INDEX_VERSION: u16 = 1;
const READ_BYTES: usize = 1 << 20;

/// Opens the blocks of the generation in the directory `generation`. Returns `None` unless it has a valid block index.
pub(super) fn open_blocks(generation: &Path, totals: &Totals) -> io::Result<Option<IndexedBlocks>> {
    let Some(gaps) = read_index(generation, totals.blocks) else { return Ok(None) };

    let path = generation.join(SLED_DIR).join(DATA);
    let file = BufReader::with_capacity(READ_BYTES, File::open(&path)?);
    Ok(Some(IndexedBlocks { file, path, gaps: gaps.into_iter(), totals: totals.clone(), number: 0 }))
}

/// Returns, for each block, the number of bytes between the end of the previous block and this block's checksum.
fn read_index(generation: &Path, blocks: u64) -> Option<Vec<u32>> {
    let bytes = tree::read_bounded(&generation.join(INDEX_FILE)).ok()?;
    let gaps: Vec<u32> = codec::decode(INDEX_VERSION, &bytes).ok()?;
    (gaps.len() as u64 == blocks).then_some(gaps)
}

/// Reads a generation's blocks directly from sled's data file.
pub(super) struct IndexedBlocks {
    file: BufReader<File>,
    path: PathBuf,
    gaps: vec::IntoIter<u32>,
    totals: Totals,
    number: u64,
}

impl IndexedBlocks {
    fn read(&mut self, gap: u32) -> io::Result<Vec<u8>> {
        self.file.seek_relative(gap.into())?;
        let mut block = vec![0; BLOCK_PREFIX_BYTES + self.totals.payload_of(self.number)];
        self.number += 1;
        self.file.read_exact(&mut block)?;
        Ok(block)
    }
}

impl BlockSource for IndexedBlocks {
    fn next_block(&mut self) -> Option<Result<Vec<u8>, GenerationError>> {
        let gap = self.gaps.next()?;
        Some(self.read(gap).map_err(|e| match e.kind() {
            io::ErrorKind::UnexpectedEof => GenerationError::damaged(&self.path, "the file is truncated"),
            _ => GenerationError::io(&self.path)(e),
        }))
    }
}
