//! Publishes, retires and replaces packages. Each operation is a sequence of steps. After a crash at any step, the
//! sweep at the next startup completes the operation or rolls it back.
//!
//! ```text
//! publish                                  state after a crash             the sweep
//! 1 set modes of files and directories     staged files                    deletes them, unless the op continues
//! 2 write descriptor (op, inode, manifest) a descriptor without its dir    deletes both
//! 3 rename tree -> icp/name/version        the complete package            keeps it
//! 4 fsync icp/name, icp                    the package                     sets its directory's mode
//! 5 set mode of the package's directory    the package                     keeps it
//! 6 delete the staging directory           -
//!
//! retire
//! 1 create trash/<op> with its marker      an empty trash directory        deletes it
//! 2 rename icp/name/version -> trash       a descriptor without its dir    deletes both
//! 3 fsync icp/name                         as after 2                      deletes both
//! 4 delete the descriptor                  the files in the trash          deletes them
//! The caller then updates the package's records, and calls empty_trash.
//! ```
//!
//! A replacement is retire, publish and `empty_trash`, all under one op. A crash in between leaves no published copy.
//! The new copy is still staged and its files are blobs, so the next attempt reuses them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::disk::descriptor::{DESCRIPTOR_VERSION, Descriptor, dir_inode};
use crate::disk::fsx;
use crate::disk::layout::{MARKER, check_id};
use crate::disk::modes;
use crate::package::error::StoreError;
use crate::store::PackageStore;
use crate::store::staging::Sealed;

impl Sealed {
    /// Makes the package visible as `name`:`version`. Idempotent for the same operation.
    pub fn publish(self, name: &str, version: &str) -> Result<(), StoreError> {
        let Some(publish) = Publish::new(self, name, version)? else { return Ok(()) };
        publish.set_modes()?;
        publish.write_descriptor()?;
        publish.rename()?;
        publish.sync()?;
        publish.protect()?;
        publish.clean_up()
    }

    /// Replaces a damaged copy of the same operation, and deletes its whole directory, including any extra files. The
    /// package is briefly absent, so no job may be using it.
    pub fn replace(self, name: &str, version: &str) -> Result<(), StoreError> {
        let (store, op) = (self.store.clone(), self.op.clone());
        store.retire(name, version, &op)?;
        self.publish(name, version)?;
        store.empty_trash(&op)
    }
}

/// The steps of publishing, to be called in order (one by one in tests).
pub(crate) struct Publish {
    sealed: Sealed,
    name: String,
    version: String,
    target: PathBuf,
}

impl Publish {
    /// Returns `None` if the operation has already published the package.
    pub(crate) fn new(sealed: Sealed, name: &str, version: &str) -> Result<Option<Self>, StoreError> {
        let target = sealed.store.layout().package(name, version)?;
        if let Some(existing) = sealed.store.installed(name, version)? {
            if existing.op != sealed.op {
                return Err(StoreError::OtherOp { expected: sealed.op, found: existing.op });
            }
            // A resumed create keeps its operation id, although its client may have sent other files.
            let (expected, found) = (existing.manifest.digest(), sealed.manifest.digest());
            if expected != found {
                return Err(StoreError::Hash {
                    path: format!("the manifest of {name}:{version}"),
                    expected,
                    found,
                });
            }
            fsx::delete_tree(&sealed.dir)?;
            return Ok(None);
        }
        if fsx::exists(&target) {
            return Err(StoreError::Occupied(target));
        }
        Ok(Some(Self { sealed, name: name.into(), version: version.into(), target }))
    }

    fn tree(&self) -> PathBuf {
        self.sealed.dir.join("tree")
    }

    pub(crate) fn set_modes(&self) -> Result<(), StoreError> {
        modes::apply(&self.sealed.manifest, &self.tree(), &self.sealed.dir.join("copy"))?;
        fsx::set_dir_modes_below(&self.tree(), 0o555)
    }

    pub(crate) fn write_descriptor(&self) -> Result<(), StoreError> {
        let inode = dir_inode(&self.tree())
            .ok_or_else(|| fsx::context("find", &self.tree())(io::Error::from(io::ErrorKind::NotFound)))?;
        let descriptor = Descriptor {
            v: DESCRIPTOR_VERSION,
            name: self.name.clone(),
            version: self.version.clone(),
            op: self.sealed.op.clone(),
            inode,
            manifest: self.sealed.manifest.clone(),
            adopted: None,
        };
        let store = &self.sealed.store;
        descriptor.write(store.layout())?;
        store.file_index().add(&descriptor, store.layout());
        Ok(())
    }

    pub(crate) fn rename(&self) -> Result<(), StoreError> {
        if let Some(parent) = self.target.parent() {
            fsx::create_dirs(parent)?;
        }
        fsx::rename_new(&self.tree(), &self.target)
    }

    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.target.parent().map_or(Ok(()), fsx::sync)?;
        fsx::sync(&self.sealed.store.layout().packages())
    }

    /// Runs after the rename, because a read-only directory cannot be moved to another parent.
    pub(crate) fn protect(&self) -> Result<(), StoreError> {
        fsx::set_mode(&self.target, 0o555)
    }

    pub(crate) fn clean_up(self) -> Result<(), StoreError> {
        fsx::delete_tree(&self.sealed.dir)
    }
}

impl PackageStore {
    /// Moves the package of `op` to the trash. Files that are already open stay readable. Returns false if the package
    /// is not installed. A directory that the store does not own is never touched; it owns a registered one only once
    /// that is [confirmed](PackageStore::confirm).
    pub fn retire(&self, name: &str, version: &str, op: &str) -> Result<bool, StoreError> {
        let Some(retire) = Retire::new(self, name, version, op)? else { return Ok(false) };
        retire.make_trash()?;
        retire.rename()?;
        retire.sync()?;
        retire.forget()?;
        Ok(true)
    }

    /// Deletes the files that `op` retired, and all unreferenced blobs.
    pub fn empty_trash(&self, op: &str) -> Result<(), StoreError> {
        check_id(op)?;
        fsx::delete_tree(&self.layout().trash().join(op))?;
        self.collect_blobs().map(drop)
    }
}

/// The steps of retiring, to be called in order.
pub(crate) struct Retire {
    store: PackageStore,
    name: String,
    version: String,
    package: PathBuf,
    trash: PathBuf,
    op: String,
}

impl Retire {
    pub(crate) fn new(
        store: &PackageStore,
        name: &str,
        version: &str,
        op: &str,
    ) -> Result<Option<Self>, StoreError> {
        check_id(op)?;
        let Some(existing) = store.installed(name, version)? else { return Ok(None) };
        if existing.op != op {
            return Err(StoreError::OtherOp { expected: op.into(), found: existing.op });
        }
        if existing.is_tentative() {
            return Err(StoreError::Tentative { name: name.into(), version: version.into() });
        }
        let layout = store.layout();
        Ok(Some(Self {
            package: layout.package(name, version)?,
            name: name.into(),
            version: version.into(),
            trash: layout.trash().join(op),
            store: store.clone(),
            op: op.into(),
        }))
    }

    /// Moves the package to `dir` instead of the trash.
    pub(crate) fn into_dir(self, dir: &Path) -> Self {
        Self { trash: dir.to_owned(), ..self }
    }

    pub(crate) fn make_trash(&self) -> Result<(), StoreError> {
        fsx::delete_tree(&self.trash)?;
        fsx::create_dirs(&self.trash)?;
        fsx::write_atomically(&self.trash.join(MARKER), self.op.as_bytes())
    }

    pub(crate) fn rename(&self) -> Result<(), StoreError> {
        fsx::set_mode(&self.package, 0o755)?;
        fsx::rename_new(&self.package, &self.trash.join("tree"))
    }

    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.package.parent().map_or(Ok(()), fsx::sync)
    }

    pub(crate) fn forget(&self) -> Result<(), StoreError> {
        self.store.forget(&self.name, &self.version)
    }
}

impl PackageStore {
    /// Deletes the descriptor of a package whose directory is gone, and the name's directory if it is empty.
    pub(crate) fn forget(&self, name: &str, version: &str) -> Result<(), StoreError> {
        fsx::delete_file(&self.layout().descriptor(name, version)?)?;
        fsx::sync(&self.layout().descriptors())?;
        self.file_index().remove(name, version);
        // Succeeds only if no other version is left.
        if fs::remove_dir(self.layout().packages().join(name)).is_ok() {
            fsx::sync(&self.layout().packages())?;
        }
        Ok(())
    }
}
