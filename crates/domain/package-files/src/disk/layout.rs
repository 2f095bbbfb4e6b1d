//! Defines the paths of the package store within a node's work directory.

use std::path::{Path, PathBuf};

use crate::disk::fsx;
use crate::package::digest::Digest;
use crate::package::error::StoreError;
use crate::package::paths::{PathError, check_part};

/// The directories of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Layout {
    work_dir: PathBuf,
}

impl Layout {
    /// Creates the layout for `work_dir`, without accessing the disk.
    pub fn new(work_dir: impl Into<PathBuf>) -> Self {
        Self { work_dir: work_dir.into() }
    }

    /// Creates the top-level directories. Also called before each transfer, in case they were deleted at run time.
    pub(crate) fn create_dirs(&self) -> Result<(), StoreError> {
        let dirs = [self.packages(), self.descriptors(), self.staging(), self.trash(), self.blobs()];
        dirs.iter().try_for_each(|dir| fsx::create_dirs(dir))
    }

    /// The directory of published packages: `icp`.
    pub fn packages(&self) -> PathBuf {
        self.work_dir.join("icp")
    }

    /// A package's directory: `icp/<name>/<version>`. Validates name and version, because they become path components.
    pub fn package(&self, name: &str, version: &str) -> Result<PathBuf, StoreError> {
        check_id(name)?;
        check_id(version)?;
        Ok(self.packages().join(name).join(version))
    }

    /// The directory of the store's internal files: `icp-store`.
    pub fn store(&self) -> PathBuf {
        self.work_dir.join("icp-store")
    }

    /// The directory of descriptors: `icp-store/descriptors`.
    pub fn descriptors(&self) -> PathBuf {
        self.store().join("descriptors")
    }

    /// A package's descriptor file. The separator `@` cannot occur in a name or a version.
    pub fn descriptor(&self, name: &str, version: &str) -> Result<PathBuf, StoreError> {
        check_id(name)?;
        check_id(version)?;
        Ok(self.descriptors().join(format!("{name}@{version}.json")))
    }

    /// The directory of packages that are being received: `icp-store/staging`.
    pub fn staging(&self) -> PathBuf {
        self.store().join("staging")
    }

    /// The directory of packages that are being deleted: `icp-store/trash`.
    pub fn trash(&self) -> PathBuf {
        self.store().join("trash")
    }

    /// The directory of packages whose record has vanished: `icp-store/orphans`.
    pub fn orphans(&self) -> PathBuf {
        self.store().join("orphans")
    }

    /// The directory of hard links by content hash: `icp-store/blobs`.
    pub fn blobs(&self) -> PathBuf {
        self.store().join("blobs")
    }

    /// A blob's path, in a subdirectory named after the first two hex digits of its hash.
    pub fn blob(&self, digest: &Digest) -> PathBuf {
        let hex = digest.to_string();
        self.blobs().join(&hex[..2]).join(hex)
    }
}

/// Checks that a name, version or operation id is safe as one path component.
pub fn check_id(id: &str) -> Result<(), PathError> {
    let invalid = |why| PathError { path: id.to_owned(), why };
    check_part(id).map_err(invalid)?;
    if id.contains('@') || id.starts_with('.') {
        return Err(invalid("a name, version or operation id may not have `@` or start with a dot".into()));
    }
    Ok(())
}

/// Returns the operation id in the marker file of `dir`, if the store created the directory.
pub(crate) fn marked_op(dir: &Path) -> Option<String> {
    let op = std::fs::read_to_string(dir.join(MARKER)).ok()?;
    (dir.file_name()?.to_str()? == op).then_some(op)
}

/// The file that marks a directory in `staging` or `trash` as the store's. It contains the directory's own name.
pub(crate) const MARKER: &str = "op";
