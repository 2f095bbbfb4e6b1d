//! Streams between a file and a connection in large chunks, because each chunk costs a hop to a blocking thread and back.
//!
//! `tokio::fs::File` would also copy every byte into a buffer of its own.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;

use bytes::Bytes;
use futures_util::{Stream, stream};
use rustix::buffer::spare_capacity;
use rustix::io::{pread, retry_on_intr};
use tokio::task::spawn_blocking;

use crate::disk::fsx::CHUNK_BYTES;

/// The most chunks that a writer holds. Each can keep a much larger buffer of its connection allocated.
const MAX_PENDING_CHUNKS: usize = 32;

/// Streams a range of a file. The stream ends early if the file does.
pub fn read_chunks(file: File, range: Range<u64>) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    stream::try_unfold((file, range), |(file, range)| async move {
        if range.is_empty() {
            return Ok(None);
        }
        let mut chunk = Vec::with_capacity((range.end - range.start).min(CHUNK_BYTES as u64) as usize);
        let reading = spawn_blocking(move || {
            let count = retry_on_intr(|| pread(&file, spare_capacity(&mut chunk), range.start))?;
            let rest = range.start + count as u64..range.end;
            io::Result::Ok((count > 0).then(|| (Bytes::from(chunk), (file, rest))))
        });
        reading.await?
    })
}

/// Collects the chunks of a body, and writes them on a blocking thread once they are worth it.
#[derive(Debug)]
pub struct ChunkWriter<W> {
    target: W,
    pending: Vec<Bytes>,
}

impl<W: Write + Send + 'static> ChunkWriter<W> {
    /// Creates a writer that appends to `target`. Dropping it discards the chunks that are pending.
    pub fn new(target: W) -> Self {
        Self { target, pending: Vec::new() }
    }

    /// Adds a chunk, which may stay pending until [`Self::finish`].
    pub async fn write(mut self, chunk: Bytes) -> io::Result<Self> {
        self.pending.push(chunk);
        let bytes: usize = self.pending.iter().map(Bytes::len).sum();
        if bytes < CHUNK_BYTES && self.pending.len() < MAX_PENDING_CHUNKS {
            return Ok(self);
        }
        self.finish().await.map(Self::new)
    }

    /// Writes the pending chunks, and returns the target.
    pub async fn finish(self) -> io::Result<W> {
        let Self { mut target, pending } = self;
        if pending.is_empty() {
            return Ok(target);
        }
        spawn_blocking(move || pending.iter().try_for_each(|chunk| target.write_all(chunk)).map(|()| target))
            .await?
    }
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt as _;

    use super::*;

    #[tokio::test]
    async fn a_range_is_read_in_large_chunks_and_ends_with_the_file() {
        let content: Vec<u8> = (0..1 << 20).map(|offset: u32| (offset % 251) as u8).collect();
        let mut writer = ChunkWriter::new(tempfile::tempfile().unwrap());
        for chunk in content.chunks(10_000) {
            writer = writer.write(Bytes::copy_from_slice(chunk)).await.unwrap();
        }
        let file = writer.finish().await.unwrap();
        let read = async |range| -> Vec<Bytes> {
            read_chunks(file.try_clone().unwrap(), range).try_collect().await.unwrap()
        };
        let all = read(0..u64::MAX).await;
        assert_eq!((all.len(), all.concat()), (4, content.clone()));
        assert_eq!(read(7..12).await.concat(), content[7..12]);
        assert!(read(5..5).await.is_empty());
    }
}
