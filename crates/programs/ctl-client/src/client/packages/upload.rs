//! Uploads the missing files in several requests at a time. Small files are sent in batches, and each other file from the
//! offset that the coordinator reports.

use std::{
    collections::HashMap,
    fs::File,
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use package_files::{batch, read_chunks};
use records::{PackageId, keys::encode_value};
use reqwest::{Method, Response};
use rest_types::{Missing, MissingFile, Received, ReceivedFiles};
use tokio::sync::{mpsc, watch};

use super::{files::ListedFile, path_of, progress::Progress};
use crate::{
    client::rest::{Dispatchers, parse},
    exit::Failure,
};

/// Maximum number of concurrent requests.
const MAX_CONCURRENT_REQUESTS: usize = 4;
/// A batch is sent in chunks of this size, whose progress tells a slow link from a stalled one.
const BATCH_CHUNK_BYTES: usize = 128 * 1024;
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
        // A batch has only whole files.
        let groups = batch::groups(missing, |file| if file.received == 0 { file.size } else { u64::MAX });
        let uses_batches = AtomicBool::new(true);
        let sending =
            stream::iter(groups).map(|group| self.send_group(dispatchers, group, &uses_batches, &count));
        let mut sending = std::pin::pin!(sending.buffer_unordered(MAX_CONCURRENT_REQUESTS));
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

    /// Sends a group as a batch, and then each file that the coordinator has not accepted. If the cause of a batch's failure
    /// lasts, the upload of a single file reports it.
    async fn send_group(
        &self,
        dispatchers: &Dispatchers,
        group: &[MissingFile],
        uses_batches: &AtomicBool,
        count: &mpsc::UnboundedSender<u64>,
    ) -> Result<(), Failure> {
        let mut accepted = Vec::new();
        if group.len() > 1 && uses_batches.load(Ordering::Relaxed) {
            match self.send_batch(dispatchers, group).await {
                Ok(received) => accepted = received,
                Err(_) => uses_batches.store(false, Ordering::Relaxed),
            }
        }
        // The receiver is dropped when the upload ends.
        let _ = count.send(accepted.iter().map(|file| file.received).sum());
        for file in group {
            if !accepted.iter().any(|received| received.blake3 == file.blake3) {
                self.send_file(dispatchers, file, count).await?;
            }
        }
        Ok(())
    }

    async fn send_batch(
        &self,
        dispatchers: &Dispatchers,
        group: &[MissingFile],
    ) -> Result<Vec<Received>, Failure> {
        let paths = group.iter().map(|missing| self.file(missing).map(|file| file.at.clone()));
        let paths = paths.collect::<Result<Vec<_>, _>>()?;
        let packed = tokio::task::spawn_blocking(move || batch::pack(paths)).await;
        let body = packed.map_err(|error| Failure::failed(error.to_string()))?.body;
        let chunks: Vec<Bytes> = body.chunks(BATCH_CHUNK_BYTES).map(|chunk| body.slice_ref(chunk)).collect();
        let path = format!("{}/files?op={}", self.path, encode_value(&self.op));
        let response =
            put(dispatchers, &path, Body::Batch, || Ok(stream::iter(chunks.clone()).map(Ok))).await?;
        Ok(parse::<ReceivedFiles>(response).await?.files)
    }

    async fn send_file(
        &self,
        dispatchers: &Dispatchers,
        missing: &MissingFile,
        count: &mpsc::UnboundedSender<u64>,
    ) -> Result<(), Failure> {
        let (file, op, offset) = (self.file(missing)?, encode_value(&self.op), missing.received);
        let path = format!("{}/files/{}?op={op}&offset={offset}", self.path, missing.blake3);
        let open = || {
            let opened = File::open(&file.at).map_err(|error| Failure::of_file(&file.at, error))?;
            let count = count.clone();
            // Reading to the end lets the coordinator reject a file that has grown.
            Ok(read_chunks(opened, offset..u64::MAX).inspect_ok(move |chunk| {
                let _ = count.send(chunk.len() as u64);
            }))
        };
        put(dispatchers, &path, Body::File, open)
            .await
            .map(drop)
            .map_err(|failure| failure.with_context(&file.path))
    }

    fn file(&self, missing: &MissingFile) -> Result<&'a ListedFile, Failure> {
        self.files.get(missing.blake3.to_string().as_str()).copied().ok_or_else(|| {
            Failure::failed(format!(
                "the dispatcher requested the hash {}, which matches no file of the package",
                missing.blake3
            ))
        })
    }
}

/// What a request uploads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Body {
    /// It can be sent again as it is.
    Batch,
    /// After a failure it continues at another offset.
    File,
}

/// Sends the body that `open` returns for each attempt, and abandons an attempt that stalls.
async fn put<S: Stream<Item = io::Result<Bytes>> + Send + 'static>(
    dispatchers: &Dispatchers,
    path: &str,
    body: Body,
    open: impl Fn() -> Result<S, Failure>,
) -> Result<Response, Failure> {
    let (progress, sent) = watch::channel((0, 0));
    let dispatchers = dispatchers.uploading(sent);
    let response = dispatchers.call(Method::PUT, path, body == Body::Batch, async |request| {
        let progress = progress.clone();
        let chunks =
            open()?.inspect_ok(move |chunk| progress.send_modify(|(bytes, _)| *bytes += chunk.len() as u64));
        Ok(request.body(reqwest::Body::wrap_stream(chunks)))
    });
    response.await
}
