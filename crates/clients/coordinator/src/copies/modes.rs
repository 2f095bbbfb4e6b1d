//! Says whether a file list includes file modes: executable bits and empty directories.

use records::record::Package;

/// Whether a file list includes modes. Clients and nodes of early releases omit them, so two lists of the same files can
/// have different digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileModes {
    /// The list has the modes of its files, even if there are none.
    Recorded,
    /// The modes of the files are unknown.
    Omitted,
}

impl FileModes {
    /// Returns whether the manifest of a stored package includes modes.
    pub(crate) fn of(package: &Package) -> Self {
        if package.records_modes { Self::Recorded } else { Self::Omitted }
    }
}
