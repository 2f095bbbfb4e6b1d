//! Recovers from a crash at startup, and deletes unreferenced files. It touches only what the store itself created.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::disk::descriptor::{Descriptor, dir_inode};
use crate::disk::fsx;
use crate::disk::layout::{check_id, marked_op};
use crate::package::error::StoreError;
use crate::store::PackageStore;
use crate::store::verify::verify_tree;

/// What a sweep deleted and what it skipped.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SweepReport {
    /// The operations whose staging or trash directories were deleted.
    pub deleted: Vec<String>,
    /// Packages whose descriptors were deleted, because the directory was missing or had been replaced.
    pub dropped: Vec<String>,
    /// Unreadable descriptors and directories without a marker in `icp-store`, which were left in place.
    pub unknown: Vec<PathBuf>,
}

impl PackageStore {
    /// Completes or rolls back interrupted operations. It preserves the staging directories of those for which `keep`
    /// is true. Must run before anything is staged, and after all jobs of an earlier process are dead.
    pub fn sweep(&self, keep: impl Fn(&str) -> bool) -> Result<SweepReport, StoreError> {
        let mut report = SweepReport::default();
        self.sweep_descriptors(&mut report)?;
        self.sweep_orphans()?;
        sweep_marked(&self.layout().trash(), |_| false, &mut report)?;
        sweep_marked(&self.layout().staging(), keep, &mut report)?;
        self.collect_blobs()?;
        Ok(report)
    }

    fn sweep_descriptors(&self, report: &mut SweepReport) -> Result<(), StoreError> {
        for entry in fsx::read_dir(&self.layout().descriptors())? {
            let path = entry.path();
            if path.extension().is_some_and(|e| e == "tmp") {
                fs::remove_file(&path).map_err(fsx::context("delete", &path))?;
                continue;
            }
            let descriptor = match Descriptor::read_file(&path) {
                Ok(Some(descriptor)) => descriptor,
                Ok(None) => continue,
                Err(e) => {
                    tracing::warn!(error = %e, "failed to read a package descriptor; the package stays UNREGISTERED");
                    report.unknown.push(path);
                    continue;
                }
            };
            if !self.recover(&descriptor)? {
                report.dropped.push(format!("{}:{}", descriptor.name, descriptor.version));
                if descriptor.is_tentative() {
                    self.release(&descriptor.name, &descriptor.version, &descriptor.op)?;
                } else {
                    self.forget(&descriptor.name, &descriptor.version)?;
                }
            }
        }
        Ok(())
    }

    /// Finishes an interrupted publication. Returns false if the descriptor's package is missing or was replaced.
    fn recover(&self, descriptor: &Descriptor) -> Result<bool, StoreError> {
        let dir = self.layout().package(&descriptor.name, &descriptor.version)?;
        // An I/O error does not show that the package is gone.
        dir.try_exists().map_err(fsx::context("inspect", &dir))?;
        let Some(inode) = dir_inode(&dir) else { return Ok(false) };
        if descriptor.is_tentative() {
            // The files still belong to the user. Leave them as they are, regardless of the step that was interrupted.
            return Ok(inode == descriptor.inode);
        }
        if inode != descriptor.inode {
            // The directory was replaced, for example from a backup. Accept it only if it matches the manifest exactly.
            if !verify_tree(&dir, &descriptor.manifest)?.is_clean() {
                return Ok(false);
            }
            Descriptor { inode, ..descriptor.clone() }.write(self.layout())?;
        }
        fsx::set_mode(&dir, 0o555)?;
        Ok(true)
    }

    /// Returns the operations that have a directory in staging or in the trash.
    pub fn unfinished(&self) -> Result<BTreeSet<String>, StoreError> {
        let mut ops = BTreeSet::new();
        for parent in [self.layout().staging(), self.layout().trash()] {
            ops.extend(fsx::read_dir_if_any(&parent)?.iter().filter_map(|entry| marked_op(&entry.path())));
        }
        Ok(ops)
    }

    /// Deletes a finished operation's staging and trash directories, but not its blobs. Returns false if it has none.
    pub fn drop_unfinished(&self, op: &str) -> Result<bool, StoreError> {
        check_id(op)?;
        let mut found = false;
        for parent in [self.layout().staging(), self.layout().trash()] {
            let dir = parent.join(op);
            if marked_op(&dir).is_some() {
                fsx::delete_tree(&dir)?;
                found = true;
            }
        }
        Ok(found)
    }

    /// Deletes the blobs that no published or staged tree links to, and returns their number. A reader links a blob
    /// before it reads it, under the same lock: either this method sees the second link, or the reader finds no blob.
    pub fn collect_blobs(&self) -> Result<u64, StoreError> {
        let mut collected = 0;
        let mut shards = fsx::read_dir_if_any(&self.layout().blobs())?;
        // The store creates only directories here, so leave anything else alone.
        shards.retain(|shard| shard.file_type().is_ok_and(|kind| kind.is_dir()));
        for shard in shards {
            for blob in fsx::read_dir_if_any(&shard.path())? {
                let is_blob = blob.file_name().to_str().is_some_and(|n| n.parse::<crate::Digest>().is_ok());
                let _blobs = self.blobs();
                let unlinked = blob.metadata().is_ok_and(|m| m.is_file() && m.nlink() == 1);
                if unlinked && is_blob {
                    collected += u64::from(fs::remove_file(blob.path()).is_ok());
                }
            }
            let _blobs = self.blobs();
            // Succeeds only if the directory is empty.
            let _ = fs::remove_dir(shard.path());
        }
        Ok(collected)
    }
}

fn sweep_marked(
    parent: &Path,
    keep: impl Fn(&str) -> bool,
    report: &mut SweepReport,
) -> Result<(), StoreError> {
    for entry in fsx::read_dir(parent)? {
        match marked_op(&entry.path()) {
            Some(op) if keep(&op) => {}
            Some(op) => {
                fsx::delete_tree(&entry.path())?;
                report.deleted.push(op);
            }
            // A crash between creating the directory and marking it leaves it empty, so it is safe to remove.
            None if fs::remove_dir(entry.path()).is_ok() => {}
            None => report.unknown.push(entry.path()),
        }
    }
    Ok(())
}
