//! Reads and writes a package's descriptor, which records the operation that owns its directory, and its manifest.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::fsx::{context, write_atomically};
use crate::disk::layout::Layout;
use crate::package::error::StoreError;
use crate::package::manifest::Manifest;

/// Version of the descriptor's format.
pub(crate) const DESCRIPTOR_VERSION: u32 = 1;
/// Version of a tentative descriptor. A binary that does not know tentative descriptors must reject it, because it
/// would delete the user's files.
pub(crate) const TENTATIVE_VERSION: u32 = 2;
/// Version of a descriptor whose manifest has modes, tentative or not. An older binary would ignore them.
const MODES_VERSION: u32 = 3;

/// `descriptors/<name>@<version>.json`. Written before the rename that makes the package visible.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor {
    /// Format version.
    pub v: u32,
    /// The package's name.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// The id of the operation that published or adopted the package.
    pub op: String,
    /// Inode of the package's directory. The rename preserves it, so a directory that a user creates at that path after
    /// a crash is not mistaken for the package.
    pub inode: u64,
    /// The files.
    pub manifest: Manifest,
    /// Set if the package's files were registered in place: see [`crate::adopt`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted: Option<Adopted>,
}

/// The state of a directory that was registered in place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopted {
    /// True until the package has been seen READY. Until then the files belong to the user: they may be released, but
    /// never deleted.
    pub tentative: bool,
    /// The original modes, which a release restores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<Kept>,
}

/// The original mode of a registered file or directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The path within the package; empty for the package's own directory.
    pub path: String,
    /// The inode at the time of adoption. A file that has replaced it keeps its own mode.
    pub inode: u64,
    /// The permission bits before write permission was removed.
    pub mode: u32,
}

impl Descriptor {
    /// True if the files are registered but not confirmed, and so still belong to the user.
    pub fn is_tentative(&self) -> bool {
        self.adopted.as_ref().is_some_and(|adopted| adopted.tentative)
    }

    pub(crate) fn write(&self, layout: &Layout) -> Result<(), StoreError> {
        self.write_file(&layout.descriptor(&self.name, &self.version)?)
    }

    pub(crate) fn write_file(&self, path: &Path) -> Result<(), StoreError> {
        let v = if self.manifest.modes().is_empty() { self.v } else { MODES_VERSION };
        let json = serde_json::to_vec(&Self { v, ..self.clone() }).expect("a plain struct always serialises");
        write_atomically(path, &json)
    }

    /// Reads the descriptor of a package; `None` if there is none.
    pub(crate) fn read(layout: &Layout, name: &str, version: &str) -> Result<Option<Self>, StoreError> {
        Self::read_file(&layout.descriptor(name, version)?)
    }

    pub(crate) fn read_file(path: &Path) -> Result<Option<Self>, StoreError> {
        let json = match fs::read(path) {
            Ok(json) => json,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(context("read", path)(e)),
        };
        let invalid = |why| StoreError::Descriptor { path: path.into(), why };
        let version: VersionOnly = serde_json::from_slice(&json).map_err(|e| invalid(e.to_string()))?;
        if !(DESCRIPTOR_VERSION..=MODES_VERSION).contains(&version.v) {
            return Err(invalid(format!(
                "unsupported format version {}; this binary reads {DESCRIPTOR_VERSION} to {MODES_VERSION}: use a \
                 newer binary",
                version.v
            )));
        }
        serde_json::from_slice(&json).map(Some).map_err(|e| invalid(e.to_string()))
    }
}

#[derive(Deserialize)]
struct VersionOnly {
    v: u32,
}

/// The inode of a directory, `None` if there is no directory.
pub(crate) fn dir_inode(dir: &Path) -> Option<u64> {
    dir.symlink_metadata().ok().filter(fs::Metadata::is_dir).map(|m| m.ino())
}
