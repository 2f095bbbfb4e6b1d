//! Adds backups to a directory or a bucket, and deletes expired ones.
//!
//! [`Writer`] lays out and encrypts the files. A [`Repository`] decides how they are shared between backups, and how a
//! backup appears only once it is complete.

mod directory;
mod marker;
mod output;
mod prefix;

use std::collections::{HashMap, HashSet};

use ctl_client::{
    client::Sink as _,
    exit::{CONFLICT, Failure},
};
use package_files::{Digest, FileEntry, Manifest};

pub(crate) use self::output::Output;
use self::output::Written;
use crate::{
    catalog::{self, Entry, name_of},
    encryption::Recipients,
    format::{
        ENCRYPTED, Encrypted, FILES, INDEX, Index, MANIFESTS, MAX_INDEX_BYTES, PACKAGE_LIST, PackageList,
        SNAPSHOT, blob_path, is_part,
    },
    retention::Retention,
    storage::{Location, at, failure},
};

/// A manifest or a package file.
struct Blob {
    /// The path below the parent of `manifests` and `files`.
    path: String,
    /// The size before encryption.
    size: u64,
    /// The hash of the stored bytes. `None` if they are encrypted.
    hash: Option<Digest>,
}

/// The place of a backup that is being written.
struct Staged {
    backup: Location,
    /// The parent of `manifests` and `files`.
    blobs: Location,
}

/// Storage for backups, with one backup staged at a time.
trait Repository {
    /// Starts a backup that will have this name, and abandons the previous one unless it was published.
    fn stage(&mut self, name: &str) -> Result<Staged, Failure>;

    /// Adds a blob that is already stored to the staged backup. Returns false if it has to be written.
    fn reuse(&mut self, staged: &Staged, blob: &Blob) -> Result<bool, Failure>;

    /// Adds a blob that was written. It is durable once the backup is published.
    fn add(&mut self, staged: &Staged, blob: &Blob, written: Written) -> Result<(), Failure>;

    /// Writes the index, and makes the backup appear as `target`.
    fn publish(&mut self, staged: &Staged, index: &mut Index, target: &Location) -> Result<(), Failure>;

    /// Returns the names at the top level of a backup.
    fn contents(&self, backup: &Location) -> Result<Vec<String>, Failure>;

    /// Deletes a backup, so that no interruption leaves it incomplete but listed.
    fn delete(&mut self, backup: &Entry) -> Result<(), Failure>;

    /// Deletes what no backup needs.
    fn sweep(&mut self) -> Result<(), Failure>;
}

/// The right to add backups to a directory or under a prefix.
pub(crate) struct Writer {
    location: Location,
    repository: Box<dyn Repository>,
    recipients: Option<Recipients>,
}

impl Writer {
    /// Opens the location for writing, and creates a local directory if necessary.
    pub(crate) fn open(location: &Location, recipients: Option<Recipients>) -> Result<Self, Failure> {
        let repository: Box<dyn Repository> = match location.in_bucket() {
            Some((bucket, key)) => Box::new(prefix::Prefix::open(location, bucket, key)?),
            None => Box::new(directory::Directory::lock(location)?),
        };
        Ok(Self { location: location.clone(), repository, recipients })
    }

    /// Starts a backup. It reuses the files of earlier drafts.
    pub(crate) fn draft(&mut self, created_ms: u64) -> Result<Draft<'_>, Failure> {
        let name = name_of(created_ms);
        let target = self.location.join(&name);
        if target.join(INDEX).exists()? {
            return Err(Failure::new(CONFLICT, format!("{target} already exists")));
        }
        let staged = self.repository.stage(&name)?;
        Ok(Draft { writer: self, staged, target, sizes: HashMap::new() })
    }

    /// Returns the backups that the location has.
    pub(crate) fn entries(&self) -> Result<Vec<Entry>, Failure> {
        catalog::entries(&self.location)
    }

    /// Deletes the backups before `newest` that no tier keeps, and returns their locations.
    pub(crate) fn expire(&mut self, newest: &Index, retention: Retention) -> Result<Vec<Location>, Failure> {
        let (mut older, mut dates_ms) = (Vec::new(), vec![newest.created_ms]);
        for entry in self.entries()?.into_iter().rev() {
            let Ok(index) = &entry.index else { continue };
            let is_older =
                index.store.cluster_id == newest.store.cluster_id && index.position() < newest.position();
            // A backup that was renamed or added to is the operator's.
            if is_older
                && index.scheduled
                && entry.name == name_of(index.created_ms)
                && self.repository.contents(&entry.location)?.iter().all(|name| is_part(name))
            {
                dates_ms.push(index.created_ms);
                older.push(entry);
            }
        }
        let (kept, mut expired) = (retention.kept(&dates_ms), Vec::new());
        for (_, entry) in (1..).zip(older).filter(|(number, _)| !kept.contains(number)) {
            self.repository.delete(&entry)?;
            expired.push(entry.location);
        }
        Ok(expired)
    }

    /// Deletes the files that no backup needs, and ends the writer.
    pub(crate) fn sweep(mut self) -> Result<(), Failure> {
        self.repository.sweep()
    }
}

/// Fails if backups are to be written into a backup.
fn reject_backup(location: &Location) -> Result<(), Failure> {
    if location.join(INDEX).exists()? {
        return Err(failure(location, "this is a backup: pass the directory that contains it"));
    }
    Ok(())
}

/// A backup that is being written.
pub(crate) struct Draft<'a> {
    writer: &'a mut Writer,
    staged: Staged,
    target: Location,
    /// The sizes of the package files that the backup has.
    sizes: HashMap<Digest, u64>,
}

impl Draft<'_> {
    /// Starts the snapshot file.
    pub(crate) fn snapshot(&self, size: u64) -> Output {
        self.top_level(SNAPSHOT, size)
    }

    fn top_level(&self, name: &str, size: u64) -> Output {
        let suffix = if self.writer.recipients.is_some() { ENCRYPTED } else { "" };
        Output::new(self.staged.backup.join(&format!("{name}{suffix}")), size, self.writer.recipients.clone())
    }

    fn blob(&self, directory: &str, name: &Digest, size: u64, hash: Digest) -> Blob {
        let name_key = self.writer.recipients.as_ref().map(|recipients| &recipients.name_key);
        Blob { path: blob_path(directory, name, name_key), size, hash: name_key.is_none().then_some(hash) }
    }

    /// Adds a blob that is not stored yet, with the content that `fill` writes.
    async fn write(
        &mut self,
        blob: Blob,
        fill: impl AsyncFnOnce(&mut Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let location = self.staged.blobs.join(&blob.path);
        let mut output = Output::new(location, blob.size, self.writer.recipients.clone());
        fill(&mut output).await?;
        self.writer.repository.add(&self.staged, &blob, output.finish_unsynced()?)
    }

    pub(crate) async fn add_manifest(&mut self, manifest: &Manifest) -> Result<(), Failure> {
        let bytes = manifest.to_json();
        let blob = self.blob(MANIFESTS, &manifest.digest(), bytes.len() as u64, Digest::of(&bytes));
        if self.writer.repository.reuse(&self.staged, &blob)? {
            return Ok(());
        }
        self.write(blob, async |output| output.append(&bytes)).await
    }

    /// Adds those files of a package that are stored already. Returns the others, with one file for each hash.
    pub(crate) async fn reuse_files<'m>(
        &mut self,
        manifest: &'m Manifest,
    ) -> Result<Vec<&'m FileEntry>, Failure> {
        let (mut lacking, mut seen) = (Vec::new(), HashSet::new());
        for file in manifest.files() {
            if self.sizes.contains_key(&file.blake3) || !seen.insert(file.blake3) {
                continue;
            }
            let blob = self.blob(FILES, &file.blake3, file.size, file.blake3);
            if self.writer.repository.reuse(&self.staged, &blob)? {
                self.note_file(file).await;
            } else {
                lacking.push(file);
            }
        }
        Ok(lacking)
    }

    /// Adds a file that [`Self::reuse_files`] has returned. `fill` must fail unless it has written exactly that file.
    pub(crate) async fn add_file(
        &mut self,
        file: &FileEntry,
        fill: impl AsyncFnOnce(&mut Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.write(self.blob(FILES, &file.blake3, file.size, file.blake3), fill).await?;
        self.note_file(file).await;
        Ok(())
    }

    async fn note_file(&mut self, file: &FileEntry) {
        self.sizes.insert(file.blake3, file.size);
        // Hashing blocks, so let a signal be handled between files.
        tokio::task::yield_now().await;
    }

    /// Completes the index and the backup, and returns both.
    pub(crate) fn publish(self, mut index: Index) -> Result<(Location, Index), Failure> {
        index.package_bytes = self.sizes.values().sum();
        let mut hidden = None;
        if let Some(Recipients { name_key, .. }) = self.writer.recipients {
            let (packages, missing) =
                (std::mem::take(&mut index.packages), std::mem::take(&mut index.missing));
            let list = hidden.insert(PackageList { name_key, packages, missing });
            let bytes = serde_json::to_vec_pretty(list).map_err(at(&self.target))?;
            if bytes.len() > MAX_INDEX_BYTES {
                let text = format!("too many packages: their list exceeds {MAX_INDEX_BYTES} bytes");
                return Err(failure(&self.target, text));
            }
            let mut output = self.top_level(PACKAGE_LIST, bytes.len() as u64);
            output.append(&bytes)?;
            output.finish()?;
            let (packages, missing) = (list.packages.len(), list.missing.len());
            index.encrypted = Some(Encrypted { packages, missing, package_list: Digest::of(&bytes) });
        }
        self.writer.repository.publish(&self.staged, &mut index, &self.target)?;
        if let Some(list) = hidden {
            (index.packages, index.missing) = (list.packages, list.missing);
        }
        Ok((self.target, index))
    }
}
