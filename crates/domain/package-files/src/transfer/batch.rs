//! Packs small files into one HTTP body, so that they share the cost of a request.
//!
//! A batch is a sequence of files. Each is its size, as four bytes in big-endian order, and then its content. The receiver
//! identifies a file by hashing it, so it cannot mistake a damaged file for the one that it needs.
//!
//! No transfer depends on a batch. Whatever a batch does not deliver is transferred alone, and that transfer resumes, tries
//! other sources and reports the error.

use std::collections::HashMap;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::{Stream, StreamExt as _};
use thiserror::Error;
use tokio::time::timeout;

use crate::package::digest::Digest;
use crate::package::error::StoreError;
use crate::package::manifest::FileEntry;
use crate::store::staging::Staging;

/// The maximum size of a batch. Both sides hold it in memory.
pub const MAX_BYTES: usize = 1 << 20;
/// The maximum number of files in a batch. A node with a slow disk must read them within the timeout of a response.
pub const MAX_FILES: usize = 256;
/// The length of the size that precedes each file.
const HEADER_BYTES: usize = 4;

/// Why a batch could not be received.
#[derive(Debug, Error)]
pub enum BatchError {
    /// The connection failed or stalled.
    #[error("the batch of files was interrupted: {0}")]
    Interrupted(String),
    /// The body ends within a file.
    #[error(
        "the batch ends within a file: precede each file with its size, as four bytes in big-endian order"
    )]
    Truncated,
    /// The body exceeds [`MAX_BYTES`] or [`MAX_FILES`].
    #[error("the batch exceeds {MAX_BYTES} bytes or {MAX_FILES} files: split it")]
    TooLarge,
}

/// Splits `files` into consecutive groups that each fit into a batch. A file that is too large forms a group of its own.
pub fn groups<T>(mut files: &[T], size_of: impl Fn(&T) -> u64) -> Vec<&[T]> {
    let mut groups = Vec::new();
    while !files.is_empty() {
        let mut bytes = 0_u64;
        let fitting = files.iter().take(MAX_FILES).take_while(|file| {
            bytes = bytes.saturating_add(size_of(file)).saturating_add(HEADER_BYTES as u64);
            bytes <= MAX_BYTES as u64
        });
        let (group, rest) = files.split_at(fitting.count().max(1));
        groups.push(group);
        files = rest;
    }
    groups
}

/// A batch that is ready to be sent.
#[derive(Debug)]
pub struct Packed {
    /// The body of the request or the response.
    pub body: Bytes,
    /// The total size of the files in it.
    pub file_bytes: u64,
}

/// Reads files into a batch, and leaves out those that cannot be read or do not fit. It blocks.
pub fn pack(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Packed {
    let (mut body, mut file_bytes) = (Vec::new(), 0);
    for path in paths.into_iter().take(MAX_FILES) {
        let start = body.len();
        match append_file(&mut body, path.as_ref()) {
            Ok(size) => file_bytes += size,
            Err(_) => body.truncate(start),
        }
    }
    Packed { body: body.into(), file_bytes }
}

fn append_file(body: &mut Vec<u8>, path: &Path) -> io::Result<u64> {
    let mut file = File::open(path)?;
    let (start, size) = (body.len() + HEADER_BYTES, file.metadata()?.len());
    if start as u64 + size > MAX_BYTES as u64 {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    body.extend((size as u32).to_be_bytes());
    body.resize(start + size as usize, 0);
    file.read_exact(&mut body[start..]).map(|()| size)
}

/// The files of a received batch, by the hash of their content.
#[derive(Debug, Default)]
pub struct Batch(HashMap<Digest, Bytes>);

impl Batch {
    /// Reads a body, and fails if no chunk arrives for `idle`.
    pub async fn receive<E: Display>(
        chunks: impl Stream<Item = Result<Bytes, E>>,
        idle: Duration,
    ) -> Result<Self, BatchError> {
        let (mut chunks, mut body) = (std::pin::pin!(chunks), Vec::new());
        let stalled = |_| BatchError::Interrupted(format!("no data for {idle:?}"));
        while let Some(chunk) = timeout(idle, chunks.next()).await.map_err(stalled)? {
            let chunk = chunk.map_err(|error| BatchError::Interrupted(error.to_string()))?;
            if body.len() + chunk.len() > MAX_BYTES {
                return Err(BatchError::TooLarge);
            }
            body.extend_from_slice(&chunk);
        }
        Self::parse(body.into())
    }

    fn parse(mut body: Bytes) -> Result<Self, BatchError> {
        let mut files = Vec::new();
        while !body.is_empty() {
            let size = body.try_get_u32().ok().filter(|size| *size as usize <= body.len());
            let content = body.split_to(size.ok_or(BatchError::Truncated)? as usize);
            files.push((Digest::of(&content), content));
            if files.len() > MAX_FILES {
                return Err(BatchError::TooLarge);
            }
        }
        Ok(Self(files.into_iter().collect()))
    }

    /// Returns the hashes of the files, in any order.
    pub fn digests(&self) -> impl Iterator<Item = &Digest> {
        self.0.keys()
    }

    /// Returns the content that has this hash and this size.
    pub fn get(&self, digest: &Digest, size: u64) -> Option<&[u8]> {
        self.0.get(digest).map(Bytes::as_ref).filter(|content| content.len() as u64 == size)
    }
}

impl Staging {
    /// Stages a file from a batch. Returns false if the batch does not have it.
    pub fn add_from(&mut self, batch: &Batch, entry: &FileEntry) -> Result<bool, StoreError> {
        let Some(content) = batch.get(&entry.blake3, entry.size) else { return Ok(false) };
        self.add_verified(entry, content).map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[test]
    fn a_group_fits_into_a_batch_or_has_one_file() {
        let lengths = |sizes: &[u64]| Vec::from_iter(groups(sizes, |size| *size).iter().map(|it| it.len()));
        let half = (MAX_BYTES / 2 - HEADER_BYTES) as u64;
        assert_eq!(lengths(&[half, half, half, half + 1]), [2, 1, 1]);
        assert_eq!(lengths(&[1, 2, u64::MAX, u64::MAX, 3, 4]), [2, 1, 1, 2]);
        assert_eq!(lengths(&[0; 600]), [256, 256, 88]);
        assert!(lengths(&[]).is_empty());
    }

    #[test]
    fn a_batch_has_the_files_that_can_be_read_and_fit() {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in [("a", &b"one"[..]), ("large", &vec![0; MAX_BYTES]), ("empty", b"")] {
            std::fs::write(dir.path().join(name), content).unwrap();
        }
        let packed = pack(["a", "absent", "large", ".", "empty"].map(|name| dir.path().join(name)));
        assert_eq!((&packed.body[..], packed.file_bytes), (&b"\0\0\0\x03one\0\0\0\0"[..], 3));
        let batch = Batch::parse(packed.body).unwrap();
        assert_eq!(batch.get(&Digest::of(b"one"), 3), Some(&b"one"[..]));
        assert_eq!(batch.get(&Digest::of(b"one"), 4), None, "a file list can state a wrong size");
        assert_eq!(batch.digests().count(), 2);
    }

    #[tokio::test]
    async fn a_truncated_or_endless_body_is_rejected() {
        for body in [&b"\0\0"[..], b"\0\0\0\x02a", b"\xff\xff\xff\xff"] {
            assert!(matches!(Batch::parse(Bytes::from_static(body)), Err(BatchError::Truncated)), "{body:?}");
        }
        let empty_files = Bytes::from(vec![0; (MAX_FILES + 1) * HEADER_BYTES]);
        assert!(matches!(Batch::parse(empty_files.clone()), Err(BatchError::TooLarge)));
        let endless = stream::repeat_with(|| io::Result::Ok(empty_files.clone()));
        assert!(matches!(Batch::receive(endless, Duration::from_secs(60)).await, Err(BatchError::TooLarge)));
    }
}
