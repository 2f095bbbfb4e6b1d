//! Fetches a package from peers. It tries several sources, resumes partial files and verifies every byte. Concurrent
//! callers for one operation share one transfer.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt};
use reqwest::{Client, Response};
use retry_policy::Policy;
use thiserror::Error;
use tokio::fs::OpenOptions;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::package::error::StoreError;
use crate::package::manifest::{FileEntry, Manifest};
use crate::store::PackageStore;
use crate::store::staging::{Sealed, Staging};
use crate::transfer::batch::{self, Batch};
use crate::transfer::chunks::ChunkWriter;
use crate::transfer::peer::{Peer, PeerError, Peers};

/// How many times each source is tried for one file.
const ROUNDS: usize = 2;
/// Delay before the next source is tried when one is busy. It does not grow, because a job may be waiting for the
/// package.
const BUSY_RETRY: Policy = Policy::new(Duration::from_millis(50), Duration::from_millis(50));
/// How long to wait for the nodes that a busy source redirects to, before requesting the file despite its load.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// A package to fetch.
#[derive(Debug, Clone)]
pub struct FetchRequest {
    /// The id of the operation that created the package.
    pub op: String,
    /// The package's name.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// Its files, as the cluster recorded them.
    pub manifest: Manifest,
}

/// Why a package could not be fetched.
#[derive(Debug, Error)]
pub enum FetchError {
    /// The local package store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// No source could provide a file.
    #[error("no source has `{path}`: {tried}")]
    NoSource {
        /// The file.
        path: String,
        /// The error of each source that was tried.
        tried: String,
    },
}

impl FetchError {
    /// A short code for records and status pages.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Store(e) => e.code(),
            Self::NoSource { .. } => "NO_SOURCE",
        }
    }
}

type SharedTransfer = Arc<OnceCell<Result<(), Arc<FetchError>>>>;

/// Fetches packages into one store.
#[derive(Debug)]
pub struct Fetcher {
    store: PackageStore,
    peers: Peers,
    /// The same client, which reports this node's address.
    downloads: Peers,
    transfers: Mutex<HashMap<String, SharedTransfer>>,
}

impl Fetcher {
    /// Creates a fetcher that connects to peers over plain HTTP.
    pub fn new(store: PackageStore, client: Client) -> Self {
        let peers = Peers::from(client);
        Self { store, downloads: peers.clone(), peers, transfers: Mutex::default() }
    }

    /// Creates a fetcher for a node that serves its own files at `address`.
    pub fn with_peers(store: PackageStore, peers: Peers, address: &str) -> Self {
        Self { store, downloads: peers.serving_at(address), peers, transfers: Mutex::default() }
    }

    /// Returns a fetcher whose downloads fail once `stop` is cancelled. It shares no transfers with this one.
    #[must_use]
    pub fn until(&self, stop: CancellationToken) -> Self {
        let (store, peers) = (self.store.clone(), self.peers.clone());
        Self { store, peers, downloads: self.downloads.until(stop), transfers: Mutex::default() }
    }

    /// The client for downloads, which tells a peer where this node serves the file afterwards.
    pub fn downloads(&self) -> &Peers {
        &self.downloads
    }

    /// The client for other calls to peers.
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Fetches, verifies and publishes a package, unless it is installed. Concurrent calls for one operation share one
    /// transfer and its outcome. A call after a failure starts a new transfer.
    pub async fn fetch(&self, wanted: &FetchRequest, sources: &[String]) -> Result<(), Arc<FetchError>> {
        let shared = self.transfers().entry(wanted.op.clone()).or_default().clone();
        let outcome = shared.get_or_init(|| self.transfer(wanted, sources).map_err(Arc::new)).await.clone();
        let mut transfers = self.transfers();
        if transfers.get(&wanted.op).is_some_and(|current| Arc::ptr_eq(current, &shared)) {
            transfers.remove(&wanted.op);
        }
        outcome
    }

    fn transfers(&self) -> std::sync::MutexGuard<'_, HashMap<String, SharedTransfer>> {
        self.transfers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn transfer(&self, wanted: &FetchRequest, sources: &[String]) -> Result<(), FetchError> {
        let (store, w) = (self.store.clone(), wanted.clone());
        let is_installed =
            blocking(move || Ok(store.installed(&w.name, &w.version)?.is_some_and(|d| d.op == w.op))).await?;
        if is_installed {
            return Ok(());
        }
        let sealed = self.receive(wanted, sources).await?;
        let w = wanted.clone();
        blocking(move || sealed.publish(&w.name, &w.version)).await.map_err(FetchError::from)
    }

    /// Stages a complete, verified copy without publishing it, even if a copy is already published. Intact local files
    /// are reused, and the others are fetched. Transfers are not shared: allow only one caller per operation.
    pub async fn receive(&self, wanted: &FetchRequest, sources: &[String]) -> Result<Sealed, FetchError> {
        let (store, w) = (self.store.clone(), wanted.clone());
        let mut staging = blocking(move || {
            store.check_space_for(&w.op, w.manifest.total_bytes())?;
            store.stage(&w.op)
        })
        .await?;
        let mut lacking = Vec::new();
        // One group at a time, so that little work outlives a caller that is cancelled.
        for group in batch::groups(wanted.manifest.files(), |file| file.size) {
            let files = group.to_vec();
            let remaining;
            (staging, remaining) =
                blocking(move || stage_available(staging, &files, &Batch::default())).await?;
            lacking.extend(remaining);
        }
        let mut sources: Vec<Peer> = sources.iter().map(|s| self.downloads.at(s)).collect();
        let mut batch_sources = sources.clone();
        for files in batch::groups(&lacking, |file| file.size) {
            let (batch, files) = (download_batch(&mut batch_sources, files).await, files.to_vec());
            let remaining;
            // This also finds the files whose content an earlier group has fetched for another path.
            (staging, remaining) = blocking(move || stage_available(staging, &files, &batch)).await?;
            for file in &remaining {
                staging = fetch_file(staging, file, &self.downloads, &mut sources).await?;
            }
        }
        let mut sealed = blocking(move || staging.seal()).await?;
        // The same files, plus the modes that publishing applies.
        sealed.manifest = wanted.manifest.clone();
        Ok(sealed)
    }
}

/// Stages those of `files` that the batch or the disk has, and returns the others.
fn stage_available(
    mut staging: Staging,
    files: &[FileEntry],
    batch: &Batch,
) -> Result<(Staging, Vec<FileEntry>), StoreError> {
    let mut lacking = Vec::new();
    for file in files {
        if !(staging.add_from(batch, file)? || staging.reuse(file)? || staging.add_if_complete(file)?) {
            lacking.push(file.clone());
        }
    }
    staging.flush()?;
    Ok((staging, lacking))
}

/// Downloads one of the [`batch::groups`] from the first source that has any of its files, and removes the sources before
/// that one. The batch is empty if there is no such source, or if the group has only one file.
pub async fn download_batch(sources: &mut Vec<Peer>, files: &[FileEntry]) -> Batch {
    let digests = Vec::from_iter(files.iter().map(|file| file.blake3).collect::<BTreeSet<_>>());
    while files.len() > 1 && !sources.is_empty() {
        match sources[0].batch(&digests).await {
            Ok(batch) if batch.digests().any(|digest| digests.contains(digest)) => return batch,
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "failed to fetch a batch of files from a peer"),
        }
        sources.remove(0);
    }
    Batch::default()
}

async fn blocking<T: Send + 'static>(
    f: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    tokio::task::spawn_blocking(f).await.unwrap_or_else(|e| std::panic::resume_unwind(e.into_panic()))
}

/// Chooses the source for each attempt to fetch one file.
struct SourceSelector<'a> {
    sources: &'a mut Vec<Peer>,
    peers: &'a Peers,
    turn: usize,
    /// Failed attempts so far. Waiting for a busy source does not count until [`BUSY_TIMEOUT`].
    failures: usize,
    tried: Vec<String>,
    /// When a source first responded that it is busy sending the file to other nodes.
    busy_since: Option<Instant>,
}

impl SourceSelector<'_> {
    fn is_exhausted(&self) -> bool {
        self.sources.is_empty() || self.failures >= ROUNDS * self.sources.len()
    }

    fn busy_timed_out(&self) -> bool {
        self.busy_since.is_some_and(|since| since.elapsed() >= BUSY_TIMEOUT)
    }

    /// Returns the next source and its index.
    fn next(&mut self) -> (usize, Peer) {
        let at = self.turn % self.sources.len();
        self.turn += 1;
        self.failures += 1;
        (at, self.sources[at].clone())
    }

    /// Handles a busy response. `holders` are the nodes that the source sent the file to; new ones are listed first.
    fn busy(&mut self, holders: Vec<String>) {
        // A busy response counts as a failure only after the timeout.
        if !self.busy_timed_out() {
            self.failures -= 1;
        }
        self.busy_since.get_or_insert_with(Instant::now);
        for holder in holders {
            if !self.sources.iter().any(|known| known.address() == holder) {
                self.sources.insert(0, self.peers.at(holder));
            }
        }
    }

    fn failed(self, file: &FileEntry) -> FetchError {
        let mut tried = self.tried;
        if tried.is_empty() {
            tried.push("no live node holds the package".into());
        }
        FetchError::NoSource { path: file.path.clone(), tried: tried.join("; ") }
    }
}

/// Tries the sources in turn. A source that sends corrupt data is dropped for the rest of the transfer.
async fn fetch_file(
    mut staging: Staging,
    file: &FileEntry,
    peers: &Peers,
    sources: &mut Vec<Peer>,
) -> Result<Staging, FetchError> {
    let mut selector =
        SourceSelector { sources, peers, turn: 0, failures: 0, tried: Vec::new(), busy_since: None };
    let mut backoff = BUSY_RETRY.start();
    while !selector.is_exhausted() {
        let (at, source) = selector.next();
        let part = staging.part(file);
        let had = tokio::fs::metadata(&part).await.map_or(0, |m| m.len());
        let request = source.blob(&file.blake3, had.min(file.size), selector.busy_timed_out());
        match append(&source, request, file, &part, had.min(file.size)).await? {
            Ok(()) => {}
            Err(PeerError::Busy { holders, .. }) => {
                selector.busy(holders);
                sleep(backoff.next_delay()).await;
                continue;
            }
            // The node may still be receiving the file from the busy source.
            Err(PeerError::Rejected { status: 404, .. })
                if selector.busy_since.is_some() && !selector.busy_timed_out() =>
            {
                selector.failures -= 1;
                sleep(backoff.next_delay()).await;
                continue;
            }
            Err(e) => {
                selector.tried.push(e.to_string());
                continue;
            }
        }
        let entry = file.clone();
        let added;
        (added, staging) =
            blocking(move || Ok((staging.add_part(&entry).and_then(|()| staging.flush()), staging))).await?;
        match added {
            Ok(()) => return Ok(staging),
            Err(StoreError::Hash { .. }) if had > 0 => {
                // The earlier bytes may have come from another source, so retry this one from the start.
                selector
                    .tried
                    .push(format!("{}: the resumed file failed checksum verification", source.address()));
                selector.turn -= 1;
                selector.failures -= 1;
            }
            Err(StoreError::Hash { .. }) => {
                selector.sources.remove(at);
                tracing::warn!(
                    source = source.address(),
                    path = file.path,
                    "file from a peer failed checksum verification; dropping the source"
                );
                selector.tried.push(format!("{}: the file failed checksum verification", source.address()));
                (selector.turn, selector.failures) = (0, 0);
            }
            Err(e) => return Err(e.into()),
        }
    }
    Err(selector.failed(file))
}

/// Downloads a file into `part` from the first source that has it, resuming a partial download. The content is not
/// verified. Returns false if no source has the file.
pub async fn download_part_from(
    peers: &Peers,
    sources: &[String],
    file: &FileEntry,
    part: &Path,
) -> Result<bool, StoreError> {
    for source in sources {
        let (peer, had) =
            (peers.at(source), tokio::fs::metadata(part).await.map_or(0, |m| m.len()).min(file.size));
        match append(&peer, peer.blob(&file.blake3, had, true), file, part, had).await? {
            Ok(()) => return Ok(true),
            Err(error) => tracing::info!(%error, path = file.path, "failed to fetch a file from a peer"),
        }
    }
    Ok(false)
}

/// Extends `part` to the `available` bytes that the peer has received of a file for the upload `op`. The content is not
/// verified. Returns false if the peer did not send them.
pub async fn download_received(
    peer: &Peer,
    op: &str,
    file: &FileEntry,
    available: u64,
    part: &Path,
) -> Result<bool, StoreError> {
    let length = async || tokio::fs::metadata(part).await.map_or(0, |m| m.len());
    let had = length().await.min(file.size);
    if had >= available {
        return Ok(true);
    }
    // The response ends early while the upload is incomplete, so only the length tells whether it failed.
    let _ = append(peer, peer.received_bytes(op, &file.blake3, had), file, part, had).await?;
    Ok(length().await >= available)
}

/// Appends the response to `request`, which is sent only if bytes are missing.
/// The outer error is a local one, and the inner error is the peer's.
async fn append(
    peer: &Peer,
    request: impl Future<Output = Result<Response, PeerError>>,
    file: &FileEntry,
    part: &Path,
    had: u64,
) -> Result<Result<(), PeerError>, StoreError> {
    let io = |doing| crate::disk::fsx::context(doing, part);
    let out = OpenOptions::new().create(true).append(true).open(part).await.map_err(io("open"))?;
    if out.metadata().await.map_err(io("inspect"))?.len() > had {
        out.set_len(had).await.map_err(io("truncate"))?;
    }
    if had == file.size {
        return Ok(Ok(()));
    }
    let response = match request.await {
        Ok(response) => response,
        Err(e) => return Ok(Err(e)),
    };
    let mut bytes = std::pin::pin!(response.bytes_stream().take_until(peer.stopped()));
    let (mut out, mut size) = (ChunkWriter::new(out.into_std().await), had);
    while let Some(chunk) = bytes.next().await {
        let broken = |why: String| PeerError::Unreachable { peer: peer.address().into(), why };
        let chunk = match chunk {
            Ok(chunk) => chunk,
            Err(e) => {
                out.finish().await.map_err(io("write"))?;
                return Ok(Err(broken(e.to_string())));
            }
        };
        size += chunk.len() as u64;
        if size > file.size {
            // The response is longer than the file. Stop here, and leave the decision to the size and hash checks.
            break;
        }
        out = out.write(chunk).await.map_err(io("write"))?;
    }
    out.finish().await.map_err(io("write"))?;
    if size < file.size {
        let why = format!("`{}` ended after {size} of {} bytes", file.path, file.size);
        return Ok(Err(PeerError::Unreachable { peer: peer.address().into(), why }));
    }
    Ok(Ok(()))
}
