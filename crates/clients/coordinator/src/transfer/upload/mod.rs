//! Receives the files of a package whose manifest is known. The client sends only the missing files, by hash, and
//! can resume an interrupted transfer.

mod file;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client_runtime::blocking::blocking;
use futures_util::future::join_all;
use package_files::fetch::download_part_from;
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
        holders.retain(|digest, _| wanted.contains(digest));
        self.state.lock().from_nodes = holders.keys().copied().collect();
        holders
    }

    /// Fetches what other nodes have, waits for the rest from the client, and seals the tree.
    pub(crate) async fn complete(
        &self,
        peers: &Peers,
        node: &str,
        holders: Holders,
        deadline: Instant,
    ) -> Result<Sealed, CreateError> {
        let fetched = async {
            for (digest, sources) in holders {
                self.fetch(peers, &digest, &sources).await?;
            }
            Ok::<_, StoreError>(())
        };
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

    async fn fetch(&self, peers: &Peers, digest: &Digest, sources: &[String]) -> Result<(), StoreError> {
        let Some((part, entry)) = self.parts.get(digest).zip(self.entry(digest)) else { return Ok(()) };
        let here = download_part_from(peers, sources, entry, part).await?;
        if here {
            match self.take(digest).await {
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

    fn entry(&self, digest: &Digest) -> Option<&FileEntry> {
        self.manifest.files().iter().find(|file| file.blake3 == *digest)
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

    /// Verifies a completely received file, and stages it at every path that has its hash.
    async fn take(&self, digest: &Digest) -> Result<(), StoreError> {
        let entries: Vec<FileEntry> =
            self.manifest.files().iter().filter(|file| file.blake3 == *digest).cloned().collect();
        let mut guard = self.staging.lock().await;
        let Some(mut staging) = guard.take() else { return Ok(()) };
        let (back, taken) = blocking(move || {
            let taken = take_part(&mut staging, &entries);
            (staging, taken)
        })
        .await;
        *guard = Some(back);
        taken?;
        let mut state = self.state.lock();
        state.wanted.remove(digest);
        state.from_nodes.remove(digest);
        drop(state);
        self.changed.notify_one();
        tracing::debug!(op = self.op, %digest, "file received");
        Ok(())
    }
}

/// Stages the received file at the first path, and reuses its blob for the others.
fn take_part(staging: &mut Staging, entries: &[FileEntry]) -> Result<(), StoreError> {
    let Some((first, others)) = entries.split_first() else { return Ok(()) };
    staging.add_part(first)?;
    for other in others {
        staging.reuse(other)?;
    }
    Ok(())
}

/// Stages a file that this node copied completely before it took the create over. Returns false if there is none.
fn take_complete_part(staging: &mut Staging, file: &FileEntry) -> Result<bool, StoreError> {
    if !std::fs::metadata(staging.part(file)).is_ok_and(|part| part.len() >= file.size) {
        return Ok(false);
    }
    match staging.add_part(file) {
        Ok(()) => Ok(true),
        Err(StoreError::Hash { .. }) => Ok(false),
        Err(error) => Err(error),
    }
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
        if file.size == 0 && file.blake3 == Digest::of(b"") {
            let empty = staging.create_file(&file.path)?;
            staging.add(empty)?;
            continue;
        }
        if take_complete_part(&mut staging, file)? {
            reusable.insert(file.blake3);
            continue;
        }
        wanted.insert(file.blake3, file.size);
        parts.insert(file.blake3, staging.part(file));
    }
    store.check_space_for(op, wanted.values().fold(0, |sum, size| sum.saturating_add(*size)))?;
    Ok((staging, wanted, parts))
}
