//! Keeps *orphans*: packages whose record has vanished without a removal. A restore may bring the record back, and the
//! orphan may then be the only copy. It is outside `icp`, so its name is free, and only its own operation gets it back.
//!
//! ```text
//! set aside                                state after a crash             the sweep
//! 1 create orphans/<op>, copy descriptor   an orphan without a tree        deletes it
//! 2 rename icp/name/version -> tree        a descriptor without its dir    deletes that descriptor
//! 3 fsync both, delete the descriptor      the orphan                      keeps it
//!
//! reinstate
//! 1 verify the tree, write the descriptor  a descriptor without its dir    deletes that descriptor
//! 2 rename tree -> icp/name/version        the package, an empty orphan    deletes that orphan
//! 3 fsync, set the mode, delete the orphan the package                     keeps it
//! ```
//!
//! A deletion starts with the orphan's descriptor, and the sweep deletes an orphan that has none.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::disk::descriptor::{Descriptor, dir_inode};
use crate::disk::fsx;
use crate::disk::layout::check_id;
use crate::package::error::StoreError;
use crate::store::PackageStore;
use crate::store::publish::Retire;
use crate::store::verify::verify_tree;

const DESCRIPTOR: &str = "descriptor.json";
const TREE: &str = "tree";

impl PackageStore {
    /// Makes the package of `op` an orphan. Returns false if it is not installed.
    pub(crate) fn make_orphan(&self, name: &str, version: &str, op: &str) -> Result<bool, StoreError> {
        let _orphans = self.orphans_lock();
        let Some(retire) = Retire::new(self, name, version, op)? else { return Ok(false) };
        let Some(descriptor) = self.installed(name, version)? else { return Ok(false) };
        let dir = self.layout().orphans().join(op);
        let retire = retire.into_dir(&dir);
        retire.make_trash()?;
        descriptor.write_file(&dir.join(DESCRIPTOR))?;
        retire.rename()?;
        fsx::sync(&dir)?;
        retire.sync()?;
        retire.forget()?;
        Ok(true)
    }

    /// Returns the name, the version and the operation of each orphan.
    pub fn orphans(&self) -> Result<Vec<(String, String, String)>, StoreError> {
        let dirs = self.orphan_dirs(Duration::ZERO)?;
        let descriptors = dirs.iter().filter_map(|dir| Descriptor::read_file(&dir.join(DESCRIPTOR)).ok()?);
        Ok(descriptors.map(|found| (found.name, found.version, found.op)).collect())
    }

    /// Publishes the orphan of `op` again. Returns false if there is none, if its path is taken, or if it is damaged. A
    /// fetch then reuses its intact files.
    pub fn reinstate(&self, op: &str) -> Result<bool, StoreError> {
        check_id(op)?;
        let dir = self.layout().orphans().join(op);
        let Ok(Some(descriptor)) = Descriptor::read_file(&dir.join(DESCRIPTOR)) else { return Ok(false) };
        let (tree, target) = (dir.join(TREE), self.layout().package(&descriptor.name, &descriptor.version)?);
        // Every file is hashed, because later checks trust the files that are older than the descriptor.
        if fsx::exists(&target) || !verify_tree(&tree, &descriptor.manifest).is_ok_and(|it| it.is_clean()) {
            return Ok(false);
        }
        let _orphans = self.orphans_lock();
        let is_available = fsx::exists(&dir.join(DESCRIPTOR)) && !fsx::exists(&target);
        let (true, Some(inode)) = (is_available, dir_inode(&tree)) else { return Ok(false) };
        let descriptor = Descriptor { inode, ..descriptor };
        descriptor.write(self.layout())?;
        self.file_index().add(&descriptor, self.layout());
        let versions = self.layout().packages().join(&descriptor.name);
        fsx::create_dirs(&versions)?;
        fsx::rename_new(&tree, &target)?;
        fsx::sync(&versions)?;
        fsx::set_mode(&target, 0o555)?;
        delete(&dir)?;
        Ok(true)
    }

    /// Deletes the orphan of `op`, if there is one, but not its blobs.
    pub fn delete_orphan(&self, op: &str) -> Result<(), StoreError> {
        check_id(op)?;
        let _orphans = self.orphans_lock();
        delete(&self.layout().orphans().join(op))
    }

    /// Deletes the oldest orphans until about `bytes` are freed, but none that is younger than `min_age`. Returns the number
    /// of freed bytes.
    pub fn evict_orphans(&self, bytes: u64, min_age: Duration) -> Result<u64, StoreError> {
        let _orphans = self.orphans_lock();
        let (dirs, mut freed_bytes) = (self.orphan_dirs(min_age)?, 0);
        for dir in &dirs {
            if freed_bytes >= bytes {
                break;
            }
            let size = own_bytes(dir);
            delete(dir)?;
            freed_bytes += size;
            let path = dir.display();
            tracing::warn!(%path, bytes = size, "disk space is low; deleted a package that has no record");
        }
        if !dirs.is_empty() {
            self.collect_blobs()?;
        }
        Ok(freed_bytes)
    }

    /// Estimates the space that deleting all orphans would free.
    pub(super) fn orphaned_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.orphan_dirs(Duration::ZERO)?.iter().map(|dir| own_bytes(dir)).sum())
    }

    /// Deletes what an interrupted step has left.
    pub(super) fn sweep_orphans(&self) -> Result<(), StoreError> {
        let _orphans = self.orphans_lock();
        let mut dirs = self.orphan_dirs(Duration::ZERO)?;
        dirs.retain(|dir| {
            [DESCRIPTOR, TREE].iter().any(|part| matches!(dir.join(part).try_exists(), Ok(false)))
        });
        dirs.iter().try_for_each(|dir| delete(dir))
    }

    /// Lists the orphans that were set aside at least `min_age` ago, oldest first.
    fn orphan_dirs(&self, min_age: Duration) -> Result<Vec<PathBuf>, StoreError> {
        let mut dirs = Vec::new();
        for entry in fsx::read_dir_if_any(&self.layout().orphans())? {
            let Some(metadata) = entry.metadata().ok().filter(std::fs::Metadata::is_dir) else { continue };
            let since = metadata.modified().map_err(fsx::context("inspect", &entry.path()))?;
            if since.elapsed().unwrap_or_default() >= min_age {
                dirs.push((since, entry.path()));
            }
        }
        dirs.sort();
        Ok(dirs.into_iter().map(|(_, dir)| dir).collect())
    }
}

fn delete(dir: &Path) -> Result<(), StoreError> {
    fsx::delete_file(&dir.join(DESCRIPTOR))?;
    fsx::delete_tree(dir)
}

/// Returns an orphan's share of its files. One of a file's links is its blob, and the others belong to packages.
fn own_bytes(dir: &Path) -> u64 {
    let Ok(Some(descriptor)) = Descriptor::read_file(&dir.join(DESCRIPTOR)) else { return 0 };
    let files = descriptor.manifest.files().iter();
    let files = files.filter_map(|file| dir.join(TREE).join(&file.path).symlink_metadata().ok());
    files.map(|file| file.len() / file.nlink().saturating_sub(1).max(1)).sum()
}
