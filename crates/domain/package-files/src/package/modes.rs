//! Describes what a package records besides the bytes of its files: executable bits and empty directories.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

/// The owner's execute permission. As in Git, it is the only permission bit that a package records.
pub(crate) const OWNER_EXECUTE: u32 = 0o100;

/// The executable files and the empty directories of a package, by path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Modes {
    /// Files that are published with mode 0555 instead of 0444.
    pub executables: BTreeSet<String>,
    /// Directories that contain nothing.
    pub directories: BTreeSet<String>,
}

impl Modes {
    /// Collects the paths; [`Manifest::with_modes`](crate::Manifest::with_modes) validates them.
    pub fn new(
        executables: impl IntoIterator<Item = String>,
        directories: impl IntoIterator<Item = String>,
    ) -> Self {
        Self {
            executables: executables.into_iter().collect(),
            directories: directories.into_iter().collect(),
        }
    }

    /// True if there is neither an executable file nor an empty directory.
    pub fn is_empty(&self) -> bool {
        self.executables.is_empty() && self.directories.is_empty()
    }
}

pub(crate) fn is_executable(metadata: &Metadata) -> bool {
    metadata.mode() & OWNER_EXECUTE != 0
}
