//! Uploads the files that no node has, several at a time, and resumes each after a broken connection.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use records::{UnitId, keys::encode_value};
use reqwest::Method;
use retry_policy::Policy;
use serde::Deserialize;
use serde_json::Value;
use tokio::io::AsyncSeekExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::io::ReaderStream;

use super::{files::ListedFile, path_of, progress::Progress};
use crate::{
    exit::{CONFLICT, Failure, NOT_FOUND, UNAVAILABLE},
    rest::{Dispatchers, json as response_json},
};

/// Maximum number of concurrent file uploads.
const MAX_CONCURRENT_FILES: usize = 4;
/// Size of the read buffer.
const CHUNK_BYTES: usize = 64 * 1024;
/// Timeout for reading the list of missing files.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);

/// A file that the coordinator lacks, with the number of bytes that it has received.
#[derive(Debug, Clone, Deserialize)]
struct Missing {
    blake3: String,
    size: u64,
    received: u64,
}

/// The coordinator's report of which files an operation still needs.
#[derive(Debug, Deserialize)]
struct UploadStatus {
    op: String,
    missing: Vec<Missing>,
}

/// The upload of one package's files.
pub struct Upload<'a> {
    dispatchers: &'a Dispatchers,
    path: String,
    op: String,
    first: Vec<Missing>,
    files: HashMap<&'a str, &'a ListedFile>,
    deadline: Instant,
}

impl<'a> Upload<'a> {
    /// Prepares to upload the missing files that `begun`, the response to the reservation, lists.
    pub fn new(
        dispatchers: &'a Dispatchers,
        unit: &UnitId,
        begun: &Value,
        files: &'a [ListedFile],
        deadline: Instant,
    ) -> Result<Self, Failure> {
        let response = UploadStatus::deserialize(begun)
            .map_err(|error| Failure::failed(format!("invalid response from the dispatcher: {error}")))?;
        let files = files.iter().map(|file| (file.blake3.as_str(), file)).collect();
        Ok(Self {
            dispatchers,
            path: path_of(unit),
            op: response.op,
            first: response.missing,
            files,
            deadline,
        })
    }

    /// Uploads until no file is missing. After a broken connection, the upload resumes through any dispatcher.
    pub async fn run(mut self, progress: &mut Progress) -> Result<(), Failure> {
        let mut missing = std::mem::take(&mut self.first);
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            let sent = self.send_all(&missing, progress).await;
            match &sent {
                Err(failure) if failure.code != UNAVAILABLE && failure.code != CONFLICT => return sent,
                Err(failure) if Instant::now() >= self.deadline => {
                    return Err(Failure::new(failure.code, format!("the upload timed out: {failure}")));
                }
                Err(failure) => {
                    progress.note(&failure.to_string());
                    sleep(backoff.next_delay()).await;
                }
                Ok(()) => backoff.reset(),
            }
            missing = match self.missing().await {
                // The list can grow: a node that was to provide a file may have failed.
                Ok(missing) if missing.is_empty() => return Ok(()),
                Ok(missing) => missing,
                // The operation has ended. The caller reads its outcome from the records.
                Err(failure) if failure.code == NOT_FOUND || failure.code == CONFLICT => return Ok(()),
                Err(failure) if Instant::now() >= self.deadline => return Err(failure),
                Err(_) => Vec::new(),
            };
        }
    }

    async fn missing(&self) -> Result<Vec<Missing>, Failure> {
        let path = format!("{}/upload?op={}", self.path, encode_value(&self.op));
        let response =
            response_json(self.dispatchers.simple(Method::GET, &path, STATUS_TIMEOUT).await?).await?;
        let response = UploadStatus::deserialize(&response);
        Ok(response
            .map_err(|error| Failure::failed(format!("invalid response from the dispatcher: {error}")))?
            .missing)
    }

    async fn send_all(&self, missing: &[Missing], progress: &mut Progress) -> Result<(), Failure> {
        let total = missing.iter().map(|file| file.size).sum();
        let mut sent: u64 = missing.iter().map(|file| file.received).sum();
        let (count, mut counted) = mpsc::unbounded_channel::<u64>();
        let sending = stream::iter(missing).map(|file| self.send(file, count.clone()));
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

    async fn send(&self, missing: &Missing, count: mpsc::UnboundedSender<u64>) -> Result<(), Failure> {
        let file = self.files.get(missing.blake3.as_str()).ok_or_else(|| {
            Failure::failed(format!(
                "the dispatcher requested the hash {}, which matches no file of the package",
                missing.blake3
            ))
        })?;
        let (op, offset) = (encode_value(&self.op), missing.received);
        let path = format!("{}/files/{}?op={op}&offset={offset}", self.path, missing.blake3);
        let response = self.dispatchers.call(Method::PUT, &path, false, async |request| {
            let failed = |error: std::io::Error| Failure::failed(format!("{}: {error}", file.at.display()));
            let mut bytes = tokio::fs::File::open(&file.at).await.map_err(failed)?;
            bytes.seek(std::io::SeekFrom::Start(offset)).await.map_err(failed)?;
            let count = count.clone();
            let chunks = ReaderStream::with_capacity(bytes, CHUNK_BYTES).inspect_ok(move |chunk: &Bytes| {
                // The receiver is dropped when the upload ends.
                let _ = count.send(chunk.len() as u64);
            });
            Ok(request.body(reqwest::Body::wrap_stream(chunks)))
        });
        response
            .await
            .map(|_| ())
            .map_err(|failure| Failure::new(failure.code, format!("{}: {failure}", file.path)))
    }
}
