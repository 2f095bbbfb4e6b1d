//! Defines `/icp/manifest/<digest>`: the file list of a package, keyed by its digest.

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::stored::{UnknownFields, is_default};

/// One file of a package.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ManifestFile {
    /// The path relative to the package's root, separated by `/`.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
    /// BLAKE3 of the content, hex.
    pub hash: String,
    /// Whether the owner may execute it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub executable: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// A package's file list. It is deleted with the last package that refers to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The files, sorted by path.
    pub files: Vec<ManifestFile>,
    /// The packages that refer to this manifest, as `NAME:VERSION`.
    #[serde(default)]
    pub holders: Vec<String>,
    /// The empty directories, sorted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub directories: Vec<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Manifest {}

impl Manifest {
    /// True if the package has an executable file or an empty directory.
    pub fn has_modes(&self) -> bool {
        !self.directories.is_empty() || self.files.iter().any(|file| file.executable)
    }

    /// Returns the total size of the files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }
}
