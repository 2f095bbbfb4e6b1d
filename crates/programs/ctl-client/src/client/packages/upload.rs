//! Uploads the missing files, several at a time, each from the offset that the coordinator reports.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use records::{PackageId, keys::encode_value};
use reqwest::Method;
use rest_types::{Missing, MissingFile};
use tokio::io::AsyncSeekExt as _;
use tokio::sync::{mpsc, watch};
use tokio_util::io::ReaderStream;

use super::{files::ListedFile, path_of, progress::Progress};
use crate::{
    client::rest::{Dispatchers, parse},
    exit::Failure,
};

/// Maximum number of concurrent file uploads.
const MAX_CONCURRENT_FILES: usize = 4;
/// Size of the read buffer.
const CHUNK_BYTES: usize = 64 * 1024;
/// Timeout for reading the list of missing files.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);

/// The upload of one package's files.
pub(crate) struct Upload<'a> {
    path: String,
    op: String,
    files: HashMap<&'a str, &'a ListedFile>,
}

impl<'a> Upload<'a> {
    /// Prepares to upload any of `files` for the operation `op`.
    pub(crate) fn new(package: &PackageId, op: &str, files: &'a [ListedFile]) -> Self {
        let files = files.iter().map(|file| (file.blake3.as_str(), file)).collect();
        Self { path: path_of(package), op: op.to_owned(), files }
    }

    /// Asks the coordinator which files it still needs.
    pub(crate) async fn missing(&self, dispatchers: &Dispatchers) -> Result<Vec<MissingFile>, Failure> {
        let path = format!("{}/upload?op={}", self.path, encode_value(&self.op));
        Ok(parse::<Missing>(dispatchers.simple(Method::GET, &path, STATUS_TIMEOUT).await?).await?.missing)
    }

    /// Sends the rest of each file. Stops at the first failure.
    pub(crate) async fn send_all(
        &self,
        dispatchers: &Dispatchers,
        missing: &[MissingFile],
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let total = missing.iter().map(|file| file.size).sum();
        let mut sent: u64 = missing.iter().map(|file| file.received).sum();
        let (count, mut counted) = mpsc::unbounded_channel::<u64>();
        let sending = stream::iter(missing).map(|file| self.send(dispatchers, file, count.clone()));
        let mut sending = std::pin::pin!(sending.buffer_unordered(MAX_CONCURRENT_FILES));
        loop {
            tokio::select! {
                done = sending.next() => match done {
                    Some(outcome) => outcome?,
                    None => return Ok(()),
                },
                Some(bytes) = counted.recv() => {
                    sent += bytes;
                    progress.upload(sent, total);
                }
            }
        }
    }

    async fn send(
        &self,
        dispatchers: &Dispatchers,
        missing: &MissingFile,
        count: mpsc::UnboundedSender<u64>,
    ) -> Result<(), Failure> {
        let file = self.files.get(missing.blake3.to_string().as_str()).ok_or_else(|| {
            Failure::failed(format!(
                "the dispatcher requested the hash {}, which matches no file of the package",
                missing.blake3
            ))
        })?;
        let (op, offset) = (encode_value(&self.op), missing.received);
        let path = format!("{}/files/{}?op={op}&offset={offset}", self.path, missing.blake3);
        let (progress, sent) = watch::channel((offset, file.size));
        let dispatchers = dispatchers.uploading(sent);
        let response = dispatchers.call(Method::PUT, &path, false, async |request| {
            let failed = |error: std::io::Error| Failure::of_file(&file.at, error);
            let mut bytes = tokio::fs::File::open(&file.at).await.map_err(failed)?;
            bytes.seek(std::io::SeekFrom::Start(offset)).await.map_err(failed)?;
            let (count, progress) = (count.clone(), progress.clone());
            let chunks = ReaderStream::with_capacity(bytes, CHUNK_BYTES).inspect_ok(move |chunk: &Bytes| {
                progress.send_modify(|(bytes, _)| *bytes += chunk.len() as u64);
                // The receiver is dropped when the upload ends.
                let _ = count.send(chunk.len() as u64);
            });
            Ok(request.body(reqwest::Body::wrap_stream(chunks)))
        });
        response.await.map(|_| ()).map_err(|failure| failure.with_context(&file.path))
    }
}
