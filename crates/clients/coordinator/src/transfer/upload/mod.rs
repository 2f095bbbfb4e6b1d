//! Receives the files of a package whose manifest is known. The client sends only the missing files, by hash, and
//! can resume an interrupted transfer.

mod batch;
mod file;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client_runtime::blocking::blocking;
use futures_util::future::join_all;
use package_files::batch::groups;
use package_files::fetch::{download_batch, download_part_from};
use package_files::peer::Peers;
use package_files::{Digest, FileEntry, Manifest, PackageStore, Sealed, Staging, StoreError};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use self::file::Sender;
use crate::limits::UPLOAD_ABANDONED;
use crate::transfer::error::CreateError;

pub(crate) use rest_types::MissingFile;

pub(crate) use self::file::UploadError;

/// Uploads that this node coordinates, by operation.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    in_progress: Mutex<HashMap<String, Arc<Upload>>>,
}

impl Uploads {
    /// Returns the upload of an operation, if it is in progress on this node.
    pub(crate) fn get(&self, op: &str) -> Option<Arc<Upload>> {
        self.in_progress.lock().get(op).cloned()
    }

    pub(crate) fn add(&self, op: &str, upload: &Arc<Upload>) {
        self.in_progress.lock().insert(op.to_owned(), upload.clone());
    }

    pub(crate) fn remove(&self, op: &str) {
        if let Some(upload) = self.in_progress.lock().remove(op) {
            upload.end.cancel();
        }
    }
}

/// Which nodes have which of the missing files.
pub(crate) type Holders = BTreeMap<Digest, Vec<String>>;

/// The staged files and the progress of one resumable upload.
#[derive(Debug)]
pub(crate) struct Upload {
    op: String,
    manifest: Manifest,
    /// The files of the manifest, by hash.
    entries: HashMap<Digest, Vec<FileEntry>>,
    /// The hashes that the client need not send if a node has them.
    reusable: BTreeSet<Digest>,
    parts: HashMap<Digest, PathBuf>,
    staging: AsyncMutex<Option<Staging>>,
    state: Mutex<State>,
    changed: Notify,
    end: CancellationToken,
}

#[derive(Debug)]
struct State {
    /// The sizes of the files that are still missing, by hash.
    wanted: BTreeMap<Digest, u64>,
    /// The missing files that are being fetched from other nodes.
    from_nodes: BTreeSet<Digest>,
    /// The current sender of each file.
    senders: HashMap<Digest, Sender>,
    last_activity: Instant,
    /// A disk error on this node, which fails the create.
    failed: Option<String>,
}

impl Upload {
    /// Stages the `reusable` files that this node already has. Fails if the disk has no space for the rest.
    pub(crate) async fn open(
        store: &PackageStore,
        node: &str,
        op: &str,
        manifest: Manifest,
        reusable: BTreeSet<Digest>,
    ) -> Result<Self, CreateError> {
        let (id, files) = (op.to_owned(), manifest.files().to_vec());
        let (store, known) = (store.clone(), reusable.clone());
        let staged = blocking(move || stage(&store, &id, &files, known)).await;
        let (staging, wanted, parts) = staged.map_err(|error| CreateError::of_disk(node, &error))?;
        let state = State {
            wanted,
            from_nodes: BTreeSet::new(),
            senders: HashMap::new(),
            last_activity: Instant::now(),
            failed: None,
        };
        Ok(Self {
            op: op.to_owned(),
            entries: entries_of(&manifest),
            manifest,
            reusable,
            parts,
            staging: AsyncMutex::new(Some(staging)),
            state: Mutex::new(state),
            changed: Notify::new(),
            end: CancellationToken::new(),
        })
    }

    /// Returns the files that the client must still send.
    pub(crate) fn missing(&self) -> Vec<MissingFile> {
        let state = self.state.lock();
        let sent = state.wanted.iter().filter(|(digest, _)| !state.from_nodes.contains(digest));
        sent.map(|(digest, size)| MissingFile {
            blake3: *digest,
            size: *size,
            received: self.received(digest),
        })
        .collect()
    }

    /// Returns how many bytes of each file this node has, in the order of the manifest.
    pub(crate) fn progress(&self) -> Vec<u64> {
        let wanted = self.state.lock().wanted.clone();
        let bytes = |file: &FileEntry| {
            if wanted.contains_key(&file.blake3) { self.received(&file.blake3) } else { file.size }
        };
        self.manifest.files().iter().map(bytes).collect()
    }

    /// Returns the partial file of a hash, which exists only while the file is being received.
    pub(crate) fn part(&self, digest: &Digest) -> Option<&Path> {
        self.parts.get(digest).map(PathBuf::as_path)
    }

    fn received(&self, digest: &Digest) -> u64 {
        self.parts.get(digest).and_then(|part| std::fs::metadata(part).ok()).map_or(0, |part| part.len())
    }

    /// Asks other nodes for the missing files, so that the client sends only what none of them has.
    pub(crate) async fn find_holders(&self, peers: &Peers, addresses: &[String]) -> Holders {
        let wanted: Vec<Digest> = self
            .state
            .lock()
            .wanted
            .keys()
            .copied()
            .filter(|digest| self.reusable.contains(digest))
            .collect();
        let mut holders = Holders::new();
        if wanted.is_empty() {
            return holders;
        }
        let asked = addresses.iter().map(|address| {
            let peer = peers.at(address.clone());
            let wanted = &wanted;
            async move { (peer.has(wanted).await, peer) }
        });
        for (response, peer) in join_all(asked).await {
            match response {
                Ok(has) => {
                    for digest in has {
                        holders.entry(digest).or_default().push(peer.address().to_owned());
                    }
                }
                Err(error) => tracing::info!(%error, "failed to ask a node which files it has"),
            }
        }
        holders.retain(|digest, _| wanted.binary_search(digest).is_ok());
        self.state.lock().from_nodes = holders.keys().copied().collect();
        holders
    }

    /// Fetches what other nodes have, waits for the rest from the client, and seals the tree.
    pub(crate) async fn complete(
        self: &Arc<Self>,
        peers: &Peers,
        node: &str,
        holders: Holders,
        deadline: Instant,
    ) -> Result<Sealed, CreateError> {
        let fetched = self.fetch_all(peers, holders);
        let waited =
            async { tokio::try_join!(async { fetched.await.map_err(CreateError::from) }, self.wait()) };
        match Box::pin(timeout_at(deadline, waited)).await {
            Ok(done) => done.map_err(|error| match error {
                CreateError::Received(crate::transfer::multipart::ReceiveError::Store(error)) => {
                    CreateError::of_disk(node, &error)
                }
                other => other,
            })?,
            Err(_) => return Err(CreateError::TimedOut("the upload took too long".into())),
        };
        let staging = self.staging.lock().await.take();
        let staging = staging.ok_or_else(|| CreateError::Undone("the upload was abandoned".into()))?;
        Ok(blocking(move || staging.seal()).await?)
    }

    /// Fetches the files that other nodes have. Small files that the same nodes have share a request.
    async fn fetch_all(self: &Arc<Self>, peers: &Peers, holders: Holders) -> Result<(), StoreError> {
        let mut by_sources = BTreeMap::<Vec<String>, Vec<FileEntry>>::new();
        for (digest, sources) in holders {
            by_sources.entry(sources).or_default().extend(self.entry(&digest).cloned());
        }
        for (sources, files) in by_sources {
            let mut batch_sources = sources.iter().map(|address| peers.at(address)).collect();
            for files in groups(&files, |file| file.size) {
                self.take_batch(download_batch(&mut batch_sources, files).await).await?;
                for file in files {
                    self.fetch(peers, file, &sources).await?;
                }
            }
        }
        Ok(())
    }

    /// Fetches one file, unless it has arrived already.
    async fn fetch(
        self: &Arc<Self>,
        peers: &Peers,
        entry: &FileEntry,
        sources: &[String],
    ) -> Result<(), StoreError> {
        let digest = &entry.blake3;
        let Some(part) = self.parts.get(digest).filter(|_| self.is_wanted(digest)) else { return Ok(()) };
        let here = download_part_from(peers, sources, entry, part).await?;
        if here {
            match self.take(vec![*digest], Staging::add_part).await {
                Ok(()) => return Ok(()),
                Err(StoreError::Hash { .. }) => {
                    tracing::warn!(
                        %digest,
                        "a file fetched from another node does not match its hash; asking the client for it"
                    )
                }
                Err(error) => return Err(error),
            }
        }
        // Fall back to the client.
        self.state.lock().from_nodes.remove(digest);
        Ok(())
    }

    /// Ends an upload that has failed, and waits until no request stages files any more.
    pub(crate) async fn abandon(&self) {
        self.end.cancel();
        self.staging.lock().await.take();
    }

    fn entry(&self, digest: &Digest) -> Option<&FileEntry> {
        self.entries.get(digest)?.first()
    }

    fn is_wanted(&self, digest: &Digest) -> bool {
        self.state.lock().wanted.contains_key(digest)
    }

    /// Fails the create with a disk error of this node.
    fn fail(&self, node: &str, error: &StoreError) {
        self.state.lock().failed = Some(format!("node {node} failed: {error}"));
        self.changed.notify_one();
    }

    /// Waits until no file is missing. Fails after a disk error, or if the client stays idle.
    async fn wait(&self) -> Result<(), CreateError> {
        loop {
            let last_activity = {
                let state = self.state.lock();
                if let Some(reason) = &state.failed {
                    return Err(CreateError::Undone(reason.clone()));
                }
                if state.wanted.is_empty() {
                    return Ok(());
                }
                state.last_activity
            };
            if timeout_at(last_activity + UPLOAD_ABANDONED, self.changed.notified()).await.is_err()
                && self.state.lock().last_activity.elapsed() >= UPLOAD_ABANDONED
                && !self.missing().is_empty()
            {
                let text =
                    format!("the upload is incomplete, and the client sent nothing for {UPLOAD_ABANDONED:?}");
                return Err(CreateError::Undone(text));
            }
        }
    }

    /// Stages each of these files that is still missing, at every path that has its hash. `add` verifies it and stages it at
    /// the first path. The work completes even if the caller is cancelled, as when its client disconnects.
    async fn take(
        self: &Arc<Self>,
        digests: Vec<Digest>,
        add: impl Fn(&mut Staging, &FileEntry) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        let upload = self.clone();
        blocking(move || {
            let mut staging = upload.staging.blocking_lock();
            let Some(staging) = staging.as_mut().filter(|_| !upload.end.is_cancelled()) else {
                return Ok(());
            };
            let wanted = digests.iter().filter(|digest| upload.is_wanted(digest));
            let files: Vec<_> =
                wanted.filter_map(|digest| upload.entries.get(digest)?.split_first()).collect();
            files.iter().try_for_each(|(first, _)| add(staging, first))?;
            staging.flush()?;
            for (first, others) in files {
                for other in others {
                    staging.reuse(other)?;
                }
                upload.note_staged(&first.blake3);
            }
            Ok(())
        })
        .await
    }

    fn note_staged(&self, digest: &Digest) {
        let mut state = self.state.lock();
        state.wanted.remove(digest);
        state.from_nodes.remove(digest);
        if state.wanted.is_empty() {
            self.changed.notify_one();
        }
        tracing::debug!(op = self.op, %digest, "file received");
    }
}

fn entries_of(manifest: &Manifest) -> HashMap<Digest, Vec<FileEntry>> {
    let mut entries = HashMap::<_, Vec<_>>::new();
    for file in manifest.files() {
        entries.entry(file.blake3).or_default().push(file.clone());
    }
    entries
}

type Staged = (Staging, BTreeMap<Digest, u64>, HashMap<Digest, PathBuf>);

/// Stages the files that exist as blobs, creates the empty ones, and checks the free space for the rest.
fn stage(
    store: &PackageStore,
    op: &str,
    files: &[FileEntry],
    mut reusable: BTreeSet<Digest>,
) -> Result<Staged, StoreError> {
    let mut staging = store.stage(op)?;
    let mut wanted = BTreeMap::new();
    let mut parts = HashMap::new();
    for file in files {
        if wanted.contains_key(&file.blake3) || (reusable.contains(&file.blake3) && staging.reuse(file)?) {
            continue;
        }
        // This node may have copied the file completely before it took the create over.
        if staging.add_if_complete(file)? {
            reusable.insert(file.blake3);
            continue;
        }
        wanted.insert(file.blake3, file.size);
        parts.insert(file.blake3, staging.part(file));
    }
    staging.flush()?;
    store.check_space_for(op, wanted.values().fold(0, |sum, size| sum.saturating_add(*size)))?;
    Ok((staging, wanted, parts))
}
