//! Defines the errors of the package store.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::package::digest::Digest;
use crate::package::paths::PathError;

/// An operation on the package store failed. Packages that were already published are unaffected.
#[derive(Debug, Error)]
pub enum StoreError {
    /// A file system call failed.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The operation, as a verb such as `rename into`.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The package would leave less free space than the node's reserve.
    #[error(
        "not enough disk space: {need} bytes needed, plus {reserve} for icp.min-free and the node's headroom, but only \
         {free} are free; remove unused packages, or enlarge the disk"
    )]
    Full {
        /// Bytes the package needs.
        need: u64,
        /// Bytes the node keeps free.
        reserve: u64,
        /// Bytes that are available.
        free: u64,
    },
    /// A path that a package may not hold.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The package exceeds one of the [`limits`](crate::limits), or its manifest is inconsistent.
    #[error("{0}")]
    Limit(String),
    /// A file's content does not match its recorded hash.
    #[error("`{path}` has hash {found}, expected {expected}")]
    Hash {
        /// The file.
        path: String,
        /// The hash in the manifest.
        expected: Digest,
        /// The hash of the actual content.
        found: Digest,
    },
    /// A directory that this store did not publish occupies the package's path.
    #[error("{} already exists and was not published by this node: register it or move it away", .0.display())]
    Occupied(PathBuf),
    /// The package on disk belongs to another operation.
    #[error("the package on disk belongs to operation {found}, not {expected}")]
    OtherOp {
        /// The operation that the caller named.
        expected: String,
        /// The operation in the descriptor.
        found: String,
    },
    /// The files are registered but not confirmed, so they must not be deleted.
    #[error("{name}:{version} is registered but was never READY: its files can be released, but not deleted")]
    Tentative {
        /// The package's name.
        name: String,
        /// The package's version.
        version: String,
    },
    /// The package is not installed on this node.
    #[error("{name}:{version} is not stored on this node")]
    Absent {
        /// The package's name.
        name: String,
        /// The package's version.
        version: String,
    },
    /// A descriptor is malformed or has an unsupported version.
    #[error("cannot read the package descriptor {}: {why}", path.display())]
    Descriptor {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
}

impl StoreError {
    /// A short code for records and status pages.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Full { .. } => "ENOSPC",
            Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => "ENOSPC",
            Self::Io { source, .. } if source.kind() == io::ErrorKind::QuotaExceeded => "ENOSPC",
            Self::Io { .. } | Self::Descriptor { .. } => "EIO",
            Self::Path(_) => "BAD_PATH",
            Self::Limit(_) => "LIMIT",
            Self::Hash { .. } => "HASH",
            Self::Occupied(_) => "OCCUPIED",
            Self::OtherOp { .. } => "OTHER_OP",
            Self::Tentative { .. } => "TENTATIVE",
            Self::Absent { .. } => "ABSENT",
        }
    }
}
