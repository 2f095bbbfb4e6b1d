//! Receives a package into a staging directory. Files are hashed as they arrive, and synced together. Only a complete,
//! verified and durable tree can be published.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::disk::fsx;
use crate::disk::layout::{MARKER, check_id};
use crate::disk::sync_queue::{MAX_QUEUED, SyncQueue};
use crate::limits::MAX_FILES;
use crate::package::error::StoreError;
use crate::package::manifest::{FileEntry, Manifest};
use crate::package::paths::Tree;
use crate::store::PackageStore;

/// The staging directory of one operation. Dropping it leaves the directory for a resumed fetch or for the sweep.
#[derive(Debug)]
pub struct Staging {
    pub(crate) store: PackageStore,
    pub(crate) op: String,
    pub(crate) dir: PathBuf,
    tree: Tree,
    files: Vec<FileEntry>,
    /// The files that are in the tree, but are neither durable nor blobs yet.
    unsynced: Vec<(File, FileEntry)>,
}

/// A file being received.
#[derive(Debug)]
pub struct FileWriter {
    path: String,
    at: PathBuf,
    file: File,
    hasher: blake3::Hasher,
    size: u64,
}

/// Appends to a partial file, whose transfer can be resumed. The content is hashed once it is complete.
#[derive(Debug)]
pub struct PartWriter {
    at: PathBuf,
    file: File,
}

impl PartWriter {
    /// Opens the partial file for appending, and creates it if necessary.
    pub fn open(part: &Path) -> Result<Self, StoreError> {
        let file = File::options().create(true).append(true).open(part);
        Ok(Self { at: part.to_owned(), file: file.map_err(fsx::context("open", part))? })
    }

    /// Appends bytes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.file.write_all(bytes).map_err(fsx::context("write", &self.at))
    }

    /// Writes a whole partial file, in place of the bytes that it had.
    pub fn replace(part: &Path, content: &[u8]) -> Result<(), StoreError> {
        fs::write(part, content).map_err(fsx::context("write", part))
    }
}

/// A complete, verified, durable tree that is not visible yet.
#[derive(Debug)]
pub struct Sealed {
    pub(crate) store: PackageStore,
    pub(crate) op: String,
    pub(crate) dir: PathBuf,
    /// The manifest of the staged files.
    pub manifest: Manifest,
}

impl Staging {
    /// Opens the staging directory of `op`. An earlier attempt's tree is moved to `before`, which keeps its blobs
    /// referenced. Its partial files are kept too, so that nothing is fetched twice.
    pub(crate) fn open(store: &PackageStore, op: &str) -> Result<Self, StoreError> {
        check_id(op)?;
        let dir = store.layout().staging().join(op);
        fsx::create_dirs(&dir)?;
        fsx::write_atomically(&dir.join(MARKER), op.as_bytes())?;
        let (tree, before) = (dir.join("tree"), dir.join("before"));
        if fsx::exists(&tree) {
            fsx::delete_tree(&before)?;
            fs::rename(&tree, &before).map_err(fsx::context("rename into", &before))?;
        }
        let _ = fs::remove_file(dir.join("relink"));
        // Sealing makes them durable.
        for below in [tree, dir.join("parts")] {
            fs::create_dir_all(&below).map_err(fsx::context("create", &below))?;
        }
        let (tree, unsynced) = (Tree::default(), Vec::new());
        Ok(Self { store: store.clone(), op: op.into(), dir, tree, files: Vec::new(), unsynced })
    }

    /// Starts a file; its path is checked against those before it.
    pub fn create_file(&mut self, path: &str) -> Result<FileWriter, StoreError> {
        let at = self.claim(path)?;
        let file = fsx::create_new(&at)?;
        Ok(FileWriter { path: path.into(), at, file, hasher: blake3::Hasher::new(), size: 0 })
    }

    /// Makes a finished file part of the package.
    pub fn add(&mut self, writer: FileWriter) -> Result<FileEntry, StoreError> {
        let FileWriter { path, at, file, hasher, size } = writer;
        let entry = FileEntry { path, size, blake3: hasher.finalize().into() };
        self.add_written(file, &at, &entry).map(|()| entry)
    }

    /// Stages a file whose `content` has the entry's size and hash.
    pub(crate) fn add_verified(&mut self, entry: &FileEntry, content: &[u8]) -> Result<(), StoreError> {
        let at = self.claim(&entry.path)?;
        let mut file = fsx::create_new(&at)?;
        file.write_all(content).map_err(fsx::context("write", &at))?;
        self.add_written(file, &at, entry)
    }

    /// Completes a verified file that is at its path in the tree.
    fn add_written(&mut self, file: File, at: &Path, entry: &FileEntry) -> Result<(), StoreError> {
        file.set_permissions(Permissions::from_mode(0o444)).map_err(fsx::context("set the mode of", at))?;
        self.files.push(entry.clone());
        self.unsynced.push((file, entry.clone()));
        if self.unsynced.len() >= MAX_QUEUED { self.flush() } else { Ok(()) }
    }

    /// Syncs the files that were added, and then links them into `blobs`, where peers and later attempts find them.
    ///
    /// Abandon the staging directory after an error. No blob then has a file whose sync has failed, which would read back
    /// intact from the page cache.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        let (tree, mut queue, mut entries) = (self.dir.join("tree"), SyncQueue::default(), Vec::new());
        for (file, entry) in std::mem::take(&mut self.unsynced) {
            queue.push(file, tree.join(&entry.path))?;
            entries.push(entry);
        }
        queue.flush()?;
        entries.iter().try_for_each(|entry| self.link_blob(&tree.join(&entry.path), entry))
    }

    /// Stages a file from an intact local blob or package with the same hash. Returns false if there is none.
    pub fn reuse(&mut self, entry: &FileEntry) -> Result<bool, StoreError> {
        if self.unsynced.iter().any(|(_, added)| added.blake3 == entry.blake3) {
            self.flush()?;
        }
        let Some(taken) = self.take_blob(entry)? else { return self.copy_indexed(entry) };
        if !blob_is_good(&taken, entry) {
            fs::remove_file(&taken).map_err(fsx::context("delete", &taken))?;
            return self.copy_indexed(entry);
        }
        let at = self.claim(&entry.path)?;
        fs::rename(&taken, &at).map_err(fsx::context("rename into", &at))?;
        self.files.push(entry.clone());
        Ok(true)
    }

    /// Links the blob into this directory, if it exists. The link protects it from collection while it is read.
    fn take_blob(&self, entry: &FileEntry) -> Result<Option<PathBuf>, StoreError> {
        let (blob, taken) = (self.store.layout().blob(&entry.blake3), self.dir.join("relink"));
        let _blobs = self.store.blobs();
        match fsx::link_or_copy(&blob, &taken) {
            Ok(()) => Ok(Some(taken)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(fsx::context("link", &taken)(e)),
        }
    }

    /// The path of the partial file to which `entry` is downloaded.
    pub fn part(&self, entry: &FileEntry) -> PathBuf {
        self.dir.join("parts").join(entry.blake3.to_string())
    }

    /// Verifies a completely downloaded file and adds it to the tree. A corrupt one is deleted.
    pub fn add_part(&mut self, entry: &FileEntry) -> Result<(), StoreError> {
        let part = self.part(entry);
        let file = File::open(&part).map_err(fsx::context("open", &part))?;
        let (size, found) = fsx::hash_open(&file, &part)?;
        if found != entry.blake3 || size != entry.size {
            fs::remove_file(&part).map_err(fsx::context("delete", &part))?;
            return Err(StoreError::Hash { path: entry.path.clone(), expected: entry.blake3, found });
        }
        let at = self.claim(&entry.path)?;
        fs::rename(&part, &at).map_err(fsx::context("rename into", &at))?;
        self.add_written(file, &at, entry)
    }

    /// Stages a file that needs no transfer, because it is empty or its partial file is complete and intact. Returns
    /// false for any other.
    pub fn add_if_complete(&mut self, entry: &FileEntry) -> Result<bool, StoreError> {
        // A manifest accepts size 0 only with the hash of empty content.
        if entry.size == 0 {
            return self.add_verified(entry, b"").map(|()| true);
        }
        if !fs::metadata(self.part(entry)).is_ok_and(|part| part.len() >= entry.size) {
            return Ok(false);
        }
        match self.add_part(entry) {
            Ok(()) => Ok(true),
            Err(StoreError::Hash { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Links a verified file into `blobs`. If an intact blob exists, the file is replaced by a link to it. A damaged
    /// blob is replaced by the file.
    fn link_blob(&self, at: &Path, entry: &FileEntry) -> Result<(), StoreError> {
        let Some(existing) = self.link_new_blob(at, entry)? else { return Ok(()) };
        if blob_is_good(&existing, entry) {
            fs::rename(&existing, at).map_err(fsx::context("rename into", at))?;
        } else {
            fs::remove_file(&existing).map_err(fsx::context("delete", &existing))?;
            fsx::link_or_copy(at, &existing).map_err(fsx::context("link", &existing))?;
            let _blobs = self.store.blobs();
            let blob = self.store.layout().blob(&entry.blake3);
            create_parent(&blob)?;
            fs::rename(&existing, &blob).map_err(fsx::context("rename into", &blob))?;
        }
        // Renaming one link of a file over another link of it does nothing and leaves both names.
        fsx::delete_file(&existing)
    }

    /// Links the file into `blobs`. If that blob already exists, returns a new link to it instead.
    fn link_new_blob(&self, at: &Path, entry: &FileEntry) -> Result<Option<PathBuf>, StoreError> {
        let (blob, existing) = (self.store.layout().blob(&entry.blake3), self.dir.join("relink"));
        let _blobs = self.store.blobs();
        create_parent(&blob)?;
        match fsx::link_or_copy(at, &blob) {
            Ok(()) => return Ok(None),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            Err(e) => return Err(fsx::context("link", &blob)(e)),
        }
        fsx::link_or_copy(&blob, &existing).map_err(fsx::context("link", &existing))?;
        Ok(Some(existing))
    }

    fn claim(&mut self, path: &str) -> Result<PathBuf, StoreError> {
        if self.files.len() >= MAX_FILES {
            return Err(StoreError::Limit(format!("the package has more than {MAX_FILES} files")));
        }
        self.tree.add(path)?;
        let at = self.dir.join("tree").join(path);
        create_parent(&at).map(|()| at)
    }

    /// Makes the tree durable. From here on it can be published.
    pub fn seal(mut self) -> Result<Sealed, StoreError> {
        self.flush()?;
        let manifest = Manifest::new(self.files)?;
        let mut directories = SyncQueue::default();
        directories.push_directories(&self.dir.join("tree"))?;
        directories.push_directory(&self.dir)?;
        directories.flush()?;
        Ok(Sealed { store: self.store, op: self.op, dir: self.dir, manifest })
    }

    /// Deletes the staging directory and the blobs that only it referenced.
    pub fn discard(self) -> Result<(), StoreError> {
        // NFS cannot delete a directory with open files.
        drop(self.unsynced);
        fsx::delete_tree(&self.dir)?;
        self.store.collect_blobs().map(drop)
    }
}

impl FileWriter {
    /// Appends bytes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.file.write_all(bytes).map_err(fsx::context("write", &self.at))?;
        self.hasher.update(bytes);
        self.size += bytes.len() as u64;
        Ok(())
    }

    /// The number of bytes written so far.
    pub fn size(&self) -> u64 {
        self.size
    }
}

/// Creates the directory of a file, and does not sync it. Sealing syncs those of the tree, and a blob may be lost.
fn create_parent(path: &Path) -> Result<(), StoreError> {
    match path.parent().filter(|parent| !parent.is_dir()) {
        Some(parent) => fs::create_dir_all(parent).map_err(fsx::context("create", parent)),
        None => Ok(()),
    }
}

/// True if the blob matches the entry's size and hash. It is read in full, so that damage cannot spread.
pub(crate) fn blob_is_good(blob: &Path, entry: &FileEntry) -> bool {
    fs::metadata(blob).is_ok_and(|m| m.len() == entry.size)
        && fsx::hash_file(blob).is_ok_and(|(size, hash)| size == entry.size && hash == entry.blake3)
}
