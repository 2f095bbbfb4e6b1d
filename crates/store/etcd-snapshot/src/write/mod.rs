//! Writes a snapshot as a stream, without a temporary file.
//!
//! ```text
//! meta | meta | empty freelist | each bucket's tree, children before parents | root bucket | SHA-256
//! ```
//! The meta pages come first but name the last page. So the contents are encoded twice: once to count the pages, and
//! once to send them. Memory holds one chunk, and one node for each level of one tree.

mod buckets;
mod pages;
#[cfg(test)]
mod tests;
mod tree;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use thiserror::Error;

use self::buckets::Bucket;
use self::pages::{MAX_KEY_BYTES, PAGE_BYTES, Pages};
use self::tree::Tree;
use crate::bolt::{BUCKET_ELEMENT, CHECKSUM_BYTES};
use crate::record::{Header, KeyVersion, Lease, Role, User};

/// Maximum size of a chunk. Most gRPC clients reject messages above 4 MiB.
const CHUNK_BYTES: usize = 256 * 1024;

/// A sequence of records that does not borrow from its source.
pub type Records<T> = Box<dyn Iterator<Item = T> + Send>;

/// The state that a snapshot is written from. Each method is called twice, and must return the same both times.
pub trait Source {
    /// Returns the revisions and the authentication settings.
    fn header(&self) -> Header;
    /// Yields the versions that are not compacted, by revision and index.
    fn versions(&self) -> Records<KeyVersion>;
    /// Replaces the first call of [`Source::versions`]. Only the lengths of the values matter.
    fn versions_for_measuring(&self) -> Records<KeyVersion> {
        self.versions()
    }
    /// Yields the leases, by id as an unsigned number.
    fn leases(&self) -> Records<Lease>;
    /// Yields the users, by name.
    fn users(&self) -> Records<User>;
    /// Yields the roles, by name.
    fn roles(&self) -> Records<Role>;
}

/// The reason that a state cannot be written in etcd's format.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WriteError {
    /// A user's or a role's name is empty, or longer than bbolt allows.
    #[error("a name in {bucket} has {bytes} bytes, but etcd stores only names of 1 to {MAX_KEY_BYTES} bytes")]
    NameLength {
        /// The name of etcd's bucket.
        bucket: String,
        /// The length of the name.
        bytes: usize,
    },
    /// The source yielded the records of this bucket out of order, or one of them twice.
    #[error("the records of the bucket {0} are not in ascending order")]
    Order(String),
    /// The source yielded other records the second time.
    #[error("the state changed while its snapshot was written")]
    Changed,
}

/// Yields a snapshot file in chunks of at most 256 KiB. The last chunk is the checksum, as in etcd.
pub struct Writer {
    database: Database,
    /// The number of pages that the first pass counted.
    page_count: u64,
    /// Encoded bytes that are not yet yielded.
    pending: Bytes,
    /// `None` once the checksum or an error is yielded.
    checksum: Option<Sha256>,
}

impl Writer {
    /// Measures the snapshot, which reads the whole source once.
    pub fn new(source: &dyn Source) -> Result<Self, WriteError> {
        let mut measured = Database::new(source, source.versions_for_measuring());
        while !measured.step()?.is_empty() {}
        let page_count = measured.pages.count();
        let pending = pages::head(page_count).into();
        Ok(Self {
            database: Database::new(source, source.versions()),
            page_count,
            pending,
            checksum: Some(Sha256::new()),
        })
    }

    /// The size of the whole file in bytes, including the checksum.
    pub fn file_bytes(&self) -> u64 {
        self.page_count * PAGE_BYTES as u64 + CHECKSUM_BYTES as u64
    }

    fn chunk(&mut self, mut checksum: Sha256) -> Result<Bytes, WriteError> {
        if self.pending.is_empty() {
            self.pending = self.database.step()?.into();
        }
        if self.pending.is_empty() {
            let is_as_measured = self.database.pages.count() == self.page_count;
            return is_as_measured.then(|| checksum.finalize().to_vec().into()).ok_or(WriteError::Changed);
        }
        let chunk = self.pending.split_to(self.pending.len().min(CHUNK_BYTES));
        checksum.update(&chunk);
        self.checksum = Some(checksum);
        Ok(chunk)
    }
}

impl Iterator for Writer {
    type Item = Result<Bytes, WriteError>;

    fn next(&mut self) -> Option<Self::Item> {
        let checksum = self.checksum.take()?;
        Some(self.chunk(checksum))
    }
}

/// One pass over the source, which encodes all pages after the head.
struct Database {
    /// The buckets that are not complete, with the next one last.
    buckets: Vec<Bucket>,
    /// The tree of the next bucket.
    tree: Tree,
    /// The last key in `tree`.
    last_key: Vec<u8>,
    /// The root bucket, which lists the complete buckets. It fits one page, so that page is the file's last.
    root: Tree,
    pages: Pages,
}

impl Database {
    fn new(source: &dyn Source, versions: Records<KeyVersion>) -> Self {
        Self {
            buckets: buckets::of(source, versions).into_iter().rev().collect(),
            tree: Tree::new(0),
            last_key: Vec::new(),
            root: Tree::new(BUCKET_ELEMENT),
            pages: Pages::new(),
        }
    }

    /// Encodes about one chunk of pages. The result is empty at the end.
    fn step(&mut self) -> Result<Vec<u8>, WriteError> {
        // Stopping early lets a usual node still fit into the chunk.
        while self.pages.buffered() < CHUNK_BYTES * 3 / 4 {
            let Some(Bucket { name, entries }) = self.buckets.last_mut() else { break };
            if let Some((key, value)) = entries.next() {
                let bucket = || String::from_utf8_lossy(name).into_owned();
                if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
                    return Err(WriteError::NameLength { bucket: bucket(), bytes: key.len() });
                }
                if key <= self.last_key {
                    return Err(WriteError::Order(bucket()));
                }
                self.last_key.clone_from(&key);
                self.tree.push(key, value, &mut self.pages);
                continue;
            }
            let root_page = self.tree.finish(&mut self.pages);
            self.root.push(name.to_vec(), pages::bucket_header(root_page), &mut self.pages);
            self.last_key.clear();
            self.buckets.pop();
            if self.buckets.is_empty() {
                self.root.finish(&mut self.pages);
            }
        }
        Ok(self.pages.take())
    }
}
