//! Opens a bbolt file: takes its lock, selects the newer meta page and verifies the checksum.

use std::fs::{File, TryLockError};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};
use sha2::{Digest as _, Sha256};

use super::error::ReadError;
use crate::bolt::{CHECKSUM_BYTES, MAGIC, META_BYTES, PAGE_HEADER_BYTES, VERSION, meta_checksum};

/// bbolt uses the page size of the operating system.
const PAGE_SIZES: RangeInclusive<u32> = 512..=65_536;
/// etcd recognizes a checksum by the remainder of the file's length modulo this.
const SECTOR_BYTES: u64 = 512;
/// Bytes hashed at a time.
const HASH_STEP_BYTES: u64 = 1 << 20;

/// Whether a file must end with a SHA-256. One that is present is always verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checksum {
    /// As for a file from `etcdctl snapshot save`.
    Required,
    /// As for a copy of `member/snap/db`.
    Optional,
}

/// True if the file begins like a bbolt database. False if it cannot be read.
pub fn is_etcd(path: &Path) -> bool {
    let mut start = [0; PAGE_HEADER_BYTES + 4];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start.ends_with(&MAGIC.to_le_bytes())
}

/// The fields of a meta page that a reader needs.
#[derive(Default)]
struct Meta {
    /// Where the page is in the file.
    offset: u64,
    page_size: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

/// An open database. Its shared lock keeps etcd from starting on it.
pub(super) struct Database {
    file: File,
    path: PathBuf,
    length: u64,
    meta: Meta,
    /// One bit for each page, set once the page has been read.
    visited: Vec<u64>,
}

impl Database {
    pub(super) fn open(path: &Path, checksum: Checksum) -> Result<Self, ReadError> {
        let file = File::open(path).map_err(|error| ReadError::io(path, error))?;
        // Any other error means that the file system has no locks, and then etcd cannot run on it either.
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(ReadError::Locked);
        }
        let length = file.metadata().map_err(|error| ReadError::io(path, error))?.len();
        let mut database =
            Self { file, path: path.to_owned(), length, meta: Meta::default(), visited: Vec::new() };
        database.meta = database.newest_meta()?;
        let size = database.meta.pages.saturating_mul(database.meta.page_size);
        if length < size {
            let cause = format!("the file is truncated: its database has {size} bytes");
            return Err(ReadError::damaged(length, cause));
        }
        match length % SECTOR_BYTES {
            0 if checksum == Checksum::Optional => {}
            0 => return Err(ReadError::NoChecksum { offset: length }),
            rest if rest == CHECKSUM_BYTES as u64 => database.verify_checksum()?,
            rest => {
                let cause =
                    format!("the checksum is truncated or followed by other data: it has {rest} bytes");
                return Err(ReadError::damaged(length - rest, cause));
            }
        }
        database.visited = vec![0; database.meta.pages.div_ceil(64) as usize];
        Ok(database)
    }

    /// Requires both meta pages. bbolt falls back to the older one, which would silently drop a transaction.
    fn newest_meta(&self) -> Result<Meta, ReadError> {
        let first = self.meta_at(0)?;
        let second = self.meta_at(first.page_size)?;
        if second.page_size != first.page_size {
            return Err(ReadError::damaged(second.offset, "the meta pages have different page sizes"));
        }
        Ok(if second.transaction > first.transaction { second } else { first })
    }

    fn meta_at(&self, offset: u64) -> Result<Meta, ReadError> {
        let body = offset + PAGE_HEADER_BYTES as u64;
        let bytes = self.read(body, META_BYTES)?;
        let mut fields = &bytes[..];
        let [magic, version, page_size, _flags] = [(); 4].map(|()| fields.get_u32_le());
        let [root, _sequence, _freelist, pages, transaction, checksum] =
            [(); 6].map(|()| fields.get_u64_le());
        if magic != MAGIC {
            return Err(ReadError::damaged(body, "the meta page lacks bbolt's magic number"));
        }
        if version != VERSION {
            return Err(ReadError::unsupported(body + 4, format!("bbolt format {version}, not {VERSION}")));
        }
        if checksum != meta_checksum(&bytes[..META_BYTES - 8]) {
            return Err(ReadError::damaged(offset, "checksum mismatch in the meta page"));
        }
        if !PAGE_SIZES.contains(&page_size) || !page_size.is_power_of_two() {
            let cause = format!("page size {page_size} is not a power of two in {PAGE_SIZES:?}");
            return Err(ReadError::unsupported(body + 8, cause));
        }
        Ok(Meta { offset, page_size: page_size.into(), root, pages, transaction })
    }

    fn verify_checksum(&self) -> Result<(), ReadError> {
        let end = self.length - CHECKSUM_BYTES as u64;
        let mut hash = Sha256::new();
        for offset in (0..end).step_by(HASH_STEP_BYTES as usize) {
            hash.update(self.read(offset, HASH_STEP_BYTES.min(end - offset) as usize)?);
        }
        if hash.finalize()[..] != self.read(end, CHECKSUM_BYTES)?[..] {
            return Err(ReadError::damaged(
                end,
                "checksum mismatch: this SHA-256 is not that of the bytes before it",
            ));
        }
        Ok(())
    }

    /// Returns the root page of the tree of buckets, and the offset of the meta page that names it.
    pub(super) fn root(&self) -> (u64, u64) {
        (self.meta.root, self.meta.offset)
    }

    pub(super) fn page_size(&self) -> u64 {
        self.meta.page_size
    }

    /// Marks a page as read, and returns its offset. A second reference to it is a cycle or a shared page. `from` is
    /// the offset of the reference.
    pub(super) fn visit(&mut self, page: u64, from: u64) -> Result<u64, ReadError> {
        if !(2..self.meta.pages).contains(&page) {
            let cause = format!("page {page} is not a data page; the database has {} pages", self.meta.pages);
            return Err(ReadError::damaged(from, cause));
        }
        let (word, bit) = (&mut self.visited[(page / 64) as usize], 1u64 << (page % 64));
        if *word & bit != 0 {
            return Err(ReadError::damaged(from, format!("page {page} is referenced twice")));
        }
        *word |= bit;
        Ok(page * self.meta.page_size)
    }

    /// Reads `length` bytes. The caller bounds the length.
    pub(super) fn read(&self, offset: u64, length: usize) -> Result<Bytes, ReadError> {
        if offset + length as u64 > self.length {
            return Err(ReadError::damaged(self.length, "the file is truncated"));
        }
        let (mut file, mut bytes) = (&self.file, vec![0; length]);
        let read = file.seek(SeekFrom::Start(offset)).and_then(|_| file.read_exact(&mut bytes));
        read.map_err(|error| ReadError::io(&self.path, error))?;
        Ok(bytes.into())
    }
}
