//! Turns files that a user placed on this node into a package in place (`icp register`), or releases them to the user.
//!
//! *A failed register never deletes a user's files.* While the descriptor is tentative, [`PackageStore::retire`] fails
//! for every caller. The store owns the directory only after [`PackageStore::confirm`], whose caller must have seen
//! the package's record in the state READY.
//!
//! ```text
//! adopt                                  state after a crash             recovery by the sweep and the package agent
//! 0 inspect: hash files, take stamps     the user's tree                 inspect again
//! 1 write a tentative descriptor: op,    tentative, modes unchanged      keep it, then act on the record:
//!   inode, manifest, original modes                                      - CREATING: inspect and adopt again, with
//!                                                                          the descriptor's original modes
//!                                                                        - rolled back or deleted: release
//!                                                                        - READY or later: confirm
//! 2 make each file read-only, sync it    tentative, some modes changed   as after 1
//! 3 the same for each directory          tentative                       as after 1
//! 4 sync icp/name, icp; compare stamps   tentative                       as after 1
//!   (then the node reports PRESENT; when all nodes have, the record becomes READY)
//!
//! confirm
//! 1 rewrite descriptor as not tentative  owned by the store              as for any package; a removal deletes it
//!
//! release
//! 1 restore each mode, sync it           tentative, some modes restored  keep it; release again
//! 2 delete the descriptor                the user's tree                 -
//! ```
//!
//! The sweep drops a tentative descriptor whose directory is missing or was replaced, and restores the mode of each
//! file that still has its recorded inode. A mode that the user has changed since the adoption is left as it is.
//!
//! Registered files are not linked into `blobs`, because an inode that may return to the user must not be shared with
//! another package. They are served in place, and another package with the same file copies it.

pub(crate) mod inspect;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::adopt::inspect::{InspectError, Inspection, allowed_dir};
use crate::adopt::walk::{Purpose, at};
use crate::disk::descriptor::{Adopted, DESCRIPTOR_VERSION, Descriptor, Kept, TENTATIVE_VERSION, dir_inode};
use crate::disk::fsx;
use crate::package::error::StoreError;
use crate::store::PackageStore;
use crate::store::staging::Sealed;

/// The write permission bits of owner, group and others.
const WRITE: u32 = 0o222;

/// What [`PackageStore::give_up`] did with a package's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposal {
    /// The operation has no directory on this node.
    Absent,
    /// The files were released to the user.
    Released,
    /// The files were moved to the trash, for [`PackageStore::empty_trash`] to delete.
    Retired,
    /// The files were kept as an orphan, by [`PackageStore::set_aside`].
    SetAside,
}

impl PackageStore {
    /// Inspects `icp/<name>/<version>` for the register operation `op`. Fails if a package is installed there, unless
    /// `op` itself adopted it tentatively before a crash.
    pub fn inspect(&self, name: &str, version: &str, op: &str) -> Result<Inspection, InspectError> {
        self.inspect_with(name, version, op, |_| ())
    }

    /// Like [`Self::inspect`], and calls `hashed` after each file.
    pub(crate) fn inspect_with(
        &self,
        name: &str,
        version: &str,
        op: &str,
        hashed: impl FnMut(&str),
    ) -> Result<Inspection, InspectError> {
        let dir = self.layout().package(name, version)?;
        self.layout().create_dirs()?;
        if let Some(existing) = self.installed(name, version)?
            && (existing.op != op || !existing.is_tentative())
        {
            return Err(StoreError::OtherOp { expected: op.into(), found: existing.op }.into());
        }
        let above = self.layout().packages().join(name);
        if fs::symlink_metadata(&above).is_ok_and(|m| m.is_symlink()) {
            let why = format!("{} is a symbolic link: replace it with the directory itself", above.display());
            return Err(InspectError::Rejected { path: "..".into(), why });
        }
        let packages = self.layout().packages();
        let device = fs::metadata(&packages).map_err(fsx::context("inspect", &packages))?.dev();
        Inspection::take(&dir, Purpose::Adopt { device }, hashed)
    }

    /// Inspects a directory whose files are to be copied. It must be below one of `roots` after symbolic links are
    /// resolved, and no unregistered directory may occupy the package's own path.
    pub fn inspect_elsewhere(
        &self,
        name: &str,
        version: &str,
        dir: &Path,
        roots: &[PathBuf],
    ) -> Result<Inspection, InspectError> {
        let dir = allowed_dir(dir, roots)?;
        let target = self.layout().package(name, version)?;
        if self.installed(name, version)?.is_none() && fsx::exists(&target) {
            return Err(StoreError::Occupied(target).into());
        }
        Inspection::take(&dir, Purpose::Copy, |_| ())
    }

    /// Makes the inspected files the package of `op`: tentatively in place, or as a copy that the store owns. On
    /// failure the user's files keep their content and modes. Idempotent.
    pub fn adopt(&self, name: &str, version: &str, op: &str, found: &Inspection) -> Result<(), InspectError> {
        match found.purpose {
            Purpose::Copy => self.adopt_copy(name, version, op, found),
            Purpose::Adopt { .. } => self.adopt_in_place(name, version, op, found, || ()),
        }
    }

    /// Calls `halfway` after the files have become read-only, and before the directories do.
    pub(crate) fn adopt_in_place(
        &self,
        name: &str,
        version: &str,
        op: &str,
        found: &Inspection,
        halfway: impl FnOnce(),
    ) -> Result<(), InspectError> {
        let _adoption = self.adoption_lock();
        let Some(adopt) = Adopt::new(self, name, version, op, found)? else { return Ok(()) };
        let adopted = adopt.run(halfway);
        if adopted.is_err()
            && let Err(error) = Release::new(self, adopt.descriptor).run()
        {
            tracing::warn!(%error, package = name, "failed to release registered files after a failed register");
        }
        adopted
    }

    fn adopt_copy(
        &self,
        name: &str,
        version: &str,
        op: &str,
        found: &Inspection,
    ) -> Result<(), InspectError> {
        if self.installed(name, version)?.is_some_and(|existing| existing.op == op) {
            return Ok(());
        }
        self.check_space(found.manifest.total_bytes())?;
        let published = self.stage_copy(op, found).and_then(|sealed| Ok(sealed.publish(name, version)?));
        if published.is_err() {
            self.discard(op)?;
        }
        published
    }

    /// Copies inspected files into the staging directory of `op` without publishing them.
    pub fn stage_copy(&self, op: &str, found: &Inspection) -> Result<Sealed, InspectError> {
        let mut staging = self.stage(op)?;
        found.manifest.files().iter().try_for_each(|entry| {
            if staging.reuse(entry)? || staging.copy_in(&entry.path, &at(&found.dir, &entry.path))? == *entry
            {
                return Ok(());
            }
            Err(InspectError::Changed { path: entry.path.clone() })
        })?;
        found.check_unchanged()?;
        let mut sealed = staging.seal()?;
        sealed.manifest = found.manifest.clone();
        Ok(sealed)
    }

    /// Takes ownership of registered files once the package of `op` has been READY. False if none are tentative.
    pub fn confirm(&self, name: &str, version: &str, op: &str) -> Result<bool, StoreError> {
        let _adoption = self.adoption_lock();
        let Some(mut existing) = self.installed(name, version)? else { return Ok(false) };
        if existing.op != op || !existing.is_tentative() {
            return Ok(false);
        }
        existing.v = DESCRIPTOR_VERSION;
        existing.adopted = Some(Adopted { tentative: false, kept: Vec::new() });
        existing.write(self.layout())?;
        Ok(true)
    }

    /// Releases the files that `op` adopted tentatively: they stay in place and get their original modes back. Returns
    /// false if there are none.
    pub fn release(&self, name: &str, version: &str, op: &str) -> Result<bool, StoreError> {
        let _adoption = self.adoption_lock();
        match Descriptor::read(self.layout(), name, version)? {
            Some(existing) if existing.op == op && existing.is_tentative() => {
                Release::new(self, existing).run()?;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Disposes of the package of `op`. Tentatively registered files are released; any other package is moved to the
    /// trash.
    pub fn give_up(&self, name: &str, version: &str, op: &str) -> Result<Disposal, StoreError> {
        if self.release(name, version, op)? {
            return Ok(Disposal::Released);
        }
        Ok(if self.retire(name, version, op)? { Disposal::Retired } else { Disposal::Absent })
    }

    /// Like [`Self::give_up`], but keeps the package as an orphan, for [`Self::reinstate`].
    pub fn set_aside(&self, name: &str, version: &str, op: &str) -> Result<Disposal, StoreError> {
        if self.release(name, version, op)? {
            return Ok(Disposal::Released);
        }
        Ok(if self.make_orphan(name, version, op)? { Disposal::SetAside } else { Disposal::Absent })
    }
}

/// The steps of adopting in place, to be called in order (one by one in tests).
pub(crate) struct Adopt<'a> {
    store: &'a PackageStore,
    found: &'a Inspection,
    descriptor: Descriptor,
}

impl<'a> Adopt<'a> {
    /// Returns `None` if this operation's files are already confirmed.
    pub(crate) fn new(
        store: &'a PackageStore,
        name: &str,
        version: &str,
        op: &str,
        found: &'a Inspection,
    ) -> Result<Option<Self>, InspectError> {
        let before = Descriptor::read(store.layout(), name, version)?;
        let before = before.filter(|existing| dir_inode(&found.dir) == Some(existing.inode));
        if let Some(existing) = &before {
            if existing.op != op {
                return Err(StoreError::OtherOp { expected: op.into(), found: existing.op.clone() }.into());
            }
            if !existing.is_tentative() {
                return Ok(None);
            }
        }
        found.check_unchanged()?;
        let inode = found.seen.get("").map(|dir| dir.inode).unwrap_or_default();
        let descriptor = Descriptor {
            v: TENTATIVE_VERSION,
            name: name.into(),
            version: version.into(),
            op: op.into(),
            inode,
            manifest: found.manifest.clone(),
            adopted: Some(Adopted { tentative: true, kept: modes_before(found, before.as_ref()) }),
        };
        Ok(Some(Self { store, found, descriptor }))
    }

    fn run(&self, halfway: impl FnOnce()) -> Result<(), InspectError> {
        self.write_descriptor()?;
        self.protect_files()?;
        halfway();
        self.protect_directories()?;
        self.sync()?;
        self.found.check_content_unchanged()
    }

    pub(crate) fn write_descriptor(&self) -> Result<(), StoreError> {
        self.descriptor.write(self.store.layout())?;
        self.store.file_index().add(&self.descriptor, self.store.layout());
        Ok(())
    }

    pub(crate) fn protect_files(&self) -> Result<(), StoreError> {
        self.protect(false)
    }

    pub(crate) fn protect_directories(&self) -> Result<(), StoreError> {
        self.protect(true)
    }

    /// Removes write permission, deepest path first, so that a directory is synced after its entries. The sync also
    /// makes data durable that the user wrote without syncing.
    fn protect(&self, directories: bool) -> Result<(), StoreError> {
        for (path, stamp) in self.found.seen.iter().rev().filter(|(_, stamp)| stamp.is_dir == directories) {
            change_mode(&at(&self.found.dir, path), stamp.inode, |mode| Some(mode & !WRITE))?;
        }
        Ok(())
    }

    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.found.dir.parent().map_or(Ok(()), fsx::sync)?;
        fsx::sync(&self.store.layout().packages())
    }
}

/// Returns the modes to restore on release. If an interrupted adoption already changed a mode, its descriptor has it.
fn modes_before(found: &Inspection, before: Option<&Descriptor>) -> Vec<Kept> {
    let adopted = before.and_then(|existing| existing.adopted.as_ref());
    let earlier: BTreeMap<&str, &Kept> =
        adopted.iter().flat_map(|adopted| &adopted.kept).map(|kept| (kept.path.as_str(), kept)).collect();
    let kept = found.seen.iter().map(|(path, stamp)| {
        let earlier = earlier.get(path.as_str());
        let taken = earlier.filter(|kept| kept.inode == stamp.inode && kept.mode & !WRITE == stamp.mode);
        Kept { path: path.clone(), inode: stamp.inode, mode: taken.map_or(stamp.mode, |kept| kept.mode) }
    });
    kept.collect()
}

/// Durably sets the mode that `to` returns, if any. Skips a path that is missing or no longer has this inode.
fn change_mode(path: &Path, inode: u64, to: impl Fn(u32) -> Option<u32>) -> Result<(), StoreError> {
    let is_same_file = |m: &fs::Metadata| m.ino() == inode && !m.is_symlink();
    if !path.symlink_metadata().is_ok_and(|m| is_same_file(&m)) {
        return Ok(());
    }
    let file = fsx::open_plain(path)?;
    let metadata = file.metadata().map_err(fsx::context("inspect", path))?;
    if let Some(mode) = to(metadata.mode() & 0o7777)
        && is_same_file(&metadata)
    {
        let set = file.set_permissions(fs::Permissions::from_mode(mode));
        set.map_err(fsx::context("set the mode of", path))?;
    }
    file.sync_all().map_err(fsx::context("sync", path))
}

/// The steps of releasing registered files, to be called in order.
pub(crate) struct Release<'a> {
    store: &'a PackageStore,
    descriptor: Descriptor,
}

impl<'a> Release<'a> {
    pub(crate) fn new(store: &'a PackageStore, descriptor: Descriptor) -> Self {
        Self { store, descriptor }
    }

    fn run(&self) -> Result<(), StoreError> {
        self.restore_modes()?;
        self.delete_descriptor()
    }

    pub(crate) fn restore_modes(&self) -> Result<(), StoreError> {
        let Descriptor { name, version, adopted, .. } = &self.descriptor;
        let dir = self.store.layout().package(name, version)?;
        for kept in adopted.iter().flat_map(|adopted| &adopted.kept) {
            let original = |mode| (mode == kept.mode & !WRITE).then_some(kept.mode);
            change_mode(&at(&dir, &kept.path), kept.inode, original)?;
        }
        Ok(())
    }

    /// Leaves the parent directories in place even if they are empty, because they are the user's too.
    pub(crate) fn delete_descriptor(&self) -> Result<(), StoreError> {
        let Descriptor { name, version, .. } = &self.descriptor;
        self.store.file_index().remove(name, version);
        fsx::delete_file(&self.store.layout().descriptor(name, version)?)?;
        fsx::sync(&self.store.layout().descriptors())
    }
}
