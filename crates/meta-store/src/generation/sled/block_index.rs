//! Indexes the position of each block in sled's data file, so that a generation can be read without sled.
//!
//! Opening a database modifies it, so reading through sled needs a copy. With a million keys, that copy dominates
//! startup time. However, sled stores each value contiguously, and blocks are written once and in order. Their
//! positions are therefore found when a generation is built, after sled has read it back, and stored beside the
//! database. Each block has its own checksum. A generation without an index is read through sled.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::vec;

use meta_types::codec;

use super::database::DATA;
use crate::generation::GenerationError;
use crate::generation::stream::{BLOCK_PREFIX_BYTES, BlockSource, Totals, block_crc};

const READ_BYTES: usize = 1 << 20;
const INDEX_VERSION: u16 = 1;

/// For each block, the number of bytes between the end of the previous block and this block's checksum.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BlockIndex(Vec<u32>);

impl BlockIndex {
    /// Scans the data file for the blocks with these checksums. Returns `None` if one is missing or out of order.
    pub fn find(database: &Path, checksums: &[u32], totals: &Totals) -> io::Result<Option<Self>> {
        let mut file = BufReader::with_capacity(READ_BYTES, File::open(database.join(DATA))?);
        let mut gaps = Vec::with_capacity(checksums.len());
        let mut payload = Vec::new();
        for (number, checksum) in (0..).zip(checksums) {
            payload.resize(totals.payload_of(number), 0);
            let Some(gap) = find_block(&mut file, number, *checksum, &mut payload)? else { return Ok(None) };
            gaps.push(gap);
        }
        Ok(Some(Self(gaps)))
    }

    /// Encodes the index. Returns `None` if it exceeds the codec's size limit.
    pub fn encode(&self) -> Option<Vec<u8>> {
        codec::encode(INDEX_VERSION, &self.0).ok()
    }

    /// Decodes an index. Returns `None` if it is invalid or does not have exactly `blocks` entries.
    pub fn decode(bytes: &[u8], blocks: u64) -> Option<Self> {
        let gaps: Vec<u32> = codec::decode(INDEX_VERSION, bytes).ok()?;
        (gaps.len() as u64 == blocks).then_some(Self(gaps))
    }
}

/// Reads forward to the end of a block, and returns the number of bytes that were skipped before it.
fn find_block(
    file: &mut BufReader<File>,
    number: u64,
    checksum: u32,
    payload: &mut [u8],
) -> io::Result<Option<u32>> {
    let (mut passed, mut last) = (0_u32, 0_u32);
    loop {
        let mut byte = [0];
        if file.read(&mut byte)? == 0 {
            return Ok(None);
        }
        last = last >> 8 | u32::from(byte[0]) << 24;
        passed = passed.saturating_add(1);
        let Some(gap) = passed.checked_sub(BLOCK_PREFIX_BYTES as u32).filter(|_| last == checksum) else {
            continue;
        };
        match file.read_exact(payload) {
            Ok(()) if block_crc(number, payload) == checksum => return Ok(Some(gap)),
            // These four bytes only happen to equal the checksum.
            Ok(()) => file.seek_relative(-(payload.len() as i64))?,
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(e) => return Err(e),
        }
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
    pub fn open(database: &Path, index: BlockIndex, totals: Totals) -> io::Result<Self> {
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
