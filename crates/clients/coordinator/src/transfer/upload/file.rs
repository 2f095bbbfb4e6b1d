//! Receives one file of an upload. One sender at a time appends at the current offset.

use std::sync::Arc;

use axum::body::BodyDataStream;
use futures_util::StreamExt;
use package_files::batch::BatchError;
use package_files::{Digest, FileEntry, PartWriter, Staging, StoreError};
use thiserror::Error;
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::Upload;
use crate::limits::UPLOAD_ABANDONED;

/// Maximum chunks buffered between the connection and the disk.
const CHUNKS_IN_FLIGHT: usize = 8;

/// Why an uploaded file was rejected.
#[derive(Debug, Error)]
pub(crate) enum UploadError {
    /// The package has no such file.
    #[error("the package has no file with hash {0}")]
    NotListed(Digest),
    /// The offset does not continue the bytes received so far.
    #[error("the next byte of the file is {received}, not {offset}: resume the upload from that offset")]
    Offset {
        /// The number of bytes received so far.
        received: u64,
        /// The offset in the request.
        offset: u64,
    },
    /// The client sent more bytes than the file list declares.
    #[error("the upload exceeds the file's listed size of {size} bytes")]
    TooLong {
        /// The size in the file list.
        size: u64,
    },
    /// The content does not match the listed hash, and was discarded.
    #[error("the bytes have hash {found}, not {expected}: did the file change after it was listed?")]
    Hash {
        /// The hash in the file list.
        expected: Digest,
        /// The hash of the received bytes.
        found: Digest,
    },
    /// The connection failed. The bytes received so far are kept.
    #[error("the upload of the file was interrupted: {0}")]
    Broken(String),
    /// The create has ended, or a later upload of the same file has replaced this one.
    #[error("the create has ended, or another request is uploading the same file")]
    Over,
    /// A batch of files is malformed or was interrupted. None of its files is kept.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The disk failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The latest request that sends a file, and the only one that may write it. A client can reconnect before this node
/// notices that its old connection is dead.
#[derive(Debug, Clone, Default)]
pub(super) struct Sender {
    replaced: CancellationToken,
    write_lock: Arc<AsyncMutex<()>>,
}

impl Upload {
    /// Rejects a body that declares more bytes than the listed file has.
    pub(crate) fn check_length(&self, digest: &Digest, declared: u64) -> Result<(), UploadError> {
        match self.entry(digest) {
            Some(entry) if declared > entry.size => Err(UploadError::TooLong { size: entry.size }),
            _ => Ok(()),
        }
    }

    /// Receives a file from `offset` on, and returns the number of bytes stored. If that is the file's size, its hash
    /// has been verified. A disk error fails the whole create.
    pub(crate) async fn receive(
        self: &Arc<Self>,
        node: &str,
        digest: Digest,
        offset: u64,
        body: BodyDataStream,
    ) -> Result<u64, UploadError> {
        let outcome = self.try_receive(digest, offset, body).await;
        if let Err(UploadError::Store(error)) = &outcome {
            self.fail(node, error);
        }
        outcome
    }

    async fn try_receive(
        self: &Arc<Self>,
        digest: Digest,
        offset: u64,
        body: BodyDataStream,
    ) -> Result<u64, UploadError> {
        let entry = self.entry(&digest).ok_or(UploadError::NotListed(digest))?;
        let Some(sender) = self.begin(digest) else { return Ok(entry.size) };
        let _guard = tokio::select! {
            () = self.over(&sender) => return Err(UploadError::Over),
            write_lock = sender.write_lock.lock() => write_lock,
        };
        if !self.is_wanted(&digest) {
            return Ok(entry.size);
        }
        let received = self.received(&digest);
        if offset != received {
            return Err(UploadError::Offset { received, offset });
        }
        let outcome = self.append(&sender, entry, received, body).await?;
        if outcome < entry.size {
            return Ok(outcome);
        }
        match self.take(vec![digest], Staging::add_part).await {
            Ok(()) => Ok(entry.size),
            Err(StoreError::Hash { expected, found, .. }) => Err(UploadError::Hash { expected, found }),
            Err(error) => Err(error.into()),
        }
    }

    /// Makes this request the file's sender, replacing any earlier one. Returns `None` if the file is complete.
    fn begin(&self, digest: Digest) -> Option<Sender> {
        let mut state = self.state.lock();
        state.last_activity = Instant::now();
        if !state.wanted.contains_key(&digest) {
            return None;
        }
        let sender = state.senders.entry(digest).or_default();
        sender.replaced.cancel();
        *sender = Sender { replaced: CancellationToken::new(), write_lock: sender.write_lock.clone() };
        Some(sender.clone())
    }

    async fn over(&self, sender: &Sender) {
        tokio::select! {
            () = sender.replaced.cancelled() => {}
            () = self.end.cancelled() => {}
        }
    }

    /// Reads the body and appends it on a blocking thread, with a bounded queue of chunks in between.
    async fn append(
        &self,
        sender: &Sender,
        entry: &FileEntry,
        from: u64,
        mut body: BodyDataStream,
    ) -> Result<u64, UploadError> {
        let part = self.parts.get(&entry.blake3).cloned().ok_or(UploadError::NotListed(entry.blake3))?;
        let (chunks, mut incoming) = mpsc::channel::<bytes::Bytes>(CHUNKS_IN_FLIGHT);
        let writing = tokio::task::spawn_blocking(move || {
            let mut writer = PartWriter::open(&part)?;
            while let Some(chunk) = incoming.blocking_recv() {
                writer.write(&chunk)?;
            }
            Ok::<_, StoreError>(())
        });
        let mut at = from;
        let read = async {
            while let Some(chunk) = timeout(UPLOAD_ABANDONED, body.next()).await.unwrap_or(None) {
                let chunk = chunk.map_err(|error| UploadError::Broken(error.to_string()))?;
                at += chunk.len() as u64;
                if at > entry.size {
                    return Err(UploadError::TooLong { size: entry.size });
                }
                self.state.lock().last_activity = Instant::now();
                // A failed send means that the writer failed. Its error is returned below.
                if chunks.send(chunk).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let outcome = tokio::select! {
            outcome = read => outcome,
            () = self.over(sender) => Err(UploadError::Over),
        };
        drop(chunks);
        writing.await.unwrap_or_else(|e| std::panic::resume_unwind(e.into_panic()))?;
        outcome.map(|()| at)
    }
}
