//! Receives a package into a staging directory. Files are hashed while they are written and synced when complete. Only
//! a complete, verified tree can be published.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::disk::fsx;
use crate::disk::layout::{MARKER, check_id};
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
        fsx::create_dirs(&dir.join("tree"))?;
        fsx::create_dirs(&dir.join("parts"))?;
        Ok(Self { store: store.clone(), op: op.into(), dir, tree: Tree::default(), files: Vec::new() })
    }

    /// Starts a file; its path is checked against those before it.
    pub fn create_file(&mut self, path: &str) -> Result<FileWriter, StoreError> {
        let at = self.claim(path)?;
        let file = fsx::create_new(&at)?;
        Ok(FileWriter { path: path.into(), at, file, hasher: blake3::Hasher::new(), size: 0 })
    }

    /// Makes a finished file part of the package.
    pub fn add(&mut self, writer: FileWriter) -> Result<FileEntry, StoreError> {
        let (entry, at) = writer.finish()?;
        self.link_blob(&at, &entry)?;
        self.files.push(entry.clone());
        Ok(entry)
    }

    /// Stages a file from an intact local blob or package with the same hash. Returns false if there is none.
    pub fn reuse(&mut self, entry: &FileEntry) -> Result<bool, StoreError> {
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
        let (size, found) = fsx::hash_file(&part)?;
        if found != entry.blake3 || size != entry.size {
            fs::remove_file(&part).map_err(fsx::context("delete", &part))?;
            return Err(StoreError::Hash { path: entry.path.clone(), expected: entry.blake3, found });
        }
        let at = self.claim(&entry.path)?;
        File::open(&part).and_then(|f| f.sync_all()).map_err(fsx::context("sync", &part))?;
        fsx::set_mode(&part, 0o444)?;
        fs::rename(&part, &at).map_err(fsx::context("rename into", &at))?;
        self.link_blob(&at, entry)?;
        self.files.push(entry.clone());
        Ok(())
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
            blob.parent().map_or(Ok(()), fsx::create_dirs)?;
            fs::rename(&existing, &blob).map_err(fsx::context("rename into", &blob))?;
        }
        // Renaming one link of a file over another link of it does nothing and leaves both names.
        fsx::delete_file(&existing)
    }

    /// Links the file into `blobs`. If that blob already exists, returns a new link to it instead.
    fn link_new_blob(&self, at: &Path, entry: &FileEntry) -> Result<Option<PathBuf>, StoreError> {
        let (blob, existing) = (self.store.layout().blob(&entry.blake3), self.dir.join("relink"));
        let _blobs = self.store.blobs();
        blob.parent().map_or(Ok(()), fsx::create_dirs)?;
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
        if let Some(parent) = at.parent() {
            fs::create_dir_all(parent).map_err(fsx::context("create", parent))?;
        }
        Ok(at)
    }

    /// Makes the tree durable. From here on it can be published.
    pub fn seal(self) -> Result<Sealed, StoreError> {
        let manifest = Manifest::new(self.files)?;
        let tree = self.dir.join("tree");
        fsx::sync_dirs_below(&tree)?;
        fsx::sync_dir(&self.dir)?;
        Ok(Sealed { store: self.store, op: self.op, dir: self.dir, manifest })
    }

    /// Deletes the staging directory and the blobs that only it referenced.
    pub fn discard(self) -> Result<(), StoreError> {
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

    fn finish(self) -> Result<(FileEntry, PathBuf), StoreError> {
        self.file.sync_all().map_err(fsx::context("sync", &self.at))?;
        fsx::set_mode(&self.at, 0o444)?;
        let blake3 = self.hasher.finalize().into();
        Ok((FileEntry { path: self.path, size: self.size, blake3 }, self.at))
    }
}

/// True if the blob matches the entry's size and hash. It is read in full, so that damage cannot spread.
pub(crate) fn blob_is_good(blob: &Path, entry: &FileEntry) -> bool {
    fs::metadata(blob).is_ok_and(|m| m.len() == entry.size)
        && fsx::hash_file(blob).is_ok_and(|(size, hash)| size == entry.size && hash == entry.blake3)
}
