//! Reads a generation of an earlier release without sled, through its index of the blocks' positions in sled's file.
//!
//! Such a generation holds the whole state, so the disk may have no space for the copy that sled needs. Each block has
//! its own checksum. No index is written any more.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::vec;

use kv_types::codec;

use super::database::DATA;
use crate::generation::GenerationError;
use crate::generation::stream::{BLOCK_PREFIX_BYTES, BlockSource, Totals};

const READ_BYTES: usize = 1 << 20;
const INDEX_VERSION: u16 = 1;

/// For each block, the number of bytes between the end of the previous block and this block's checksum.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BlockIndex(Vec<u32>);

impl BlockIndex {
    /// Decodes an index. Returns `None` if it is invalid or does not have exactly `blocks` entries.
    pub(crate) fn decode(bytes: &[u8], blocks: u64) -> Option<Self> {
        let gaps: Vec<u32> = codec::decode(INDEX_VERSION, bytes).ok()?;
        (gaps.len() as u64 == blocks).then_some(Self(gaps))
    }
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
    pub(crate) fn open(database: &Path, index: BlockIndex, totals: Totals) -> io::Result<Self> {
        let path = database.join(DATA);
        let file = BufReader::with_capacity(READ_BYTES, File::open(&path)?);
        Ok(Self { file, path, gaps: index.0.into_iter(), totals, number: 0 })
    }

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
