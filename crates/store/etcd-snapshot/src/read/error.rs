//! Defines the errors of reading a snapshot or a data directory.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

/// The reason that a snapshot or a data directory cannot be used. Offsets are in bytes from the start of the file.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The database is truncated or corrupt.
    #[error("offset {offset}: the snapshot is damaged: {cause}")]
    Damaged {
        /// Where the damage was found.
        offset: u64,
        /// What is wrong there.
        cause: String,
    },
    /// The file has another format or version, or exceeds a limit.
    #[error("offset {offset}: unsupported snapshot: {cause}")]
    Unsupported {
        /// Where the unsupported value is.
        offset: u64,
        /// The value, and what is supported.
        cause: String,
    },
    /// No SHA-256 follows the database.
    #[error(
        "offset {offset}: the snapshot ends without a checksum, so it is truncated or was copied from a data \
         directory: restore that directory instead, or restore this file with --skip-hash-check"
    )]
    NoChecksum {
        /// The length of the file.
        offset: u64,
    },
    /// Another process holds the database's lock.
    #[error(
        "the database is locked by a running etcd: stop it, or restore a file from `etcdctl snapshot save`"
    )]
    Locked,
    /// The directory has no database.
    #[error("not an etcd data directory: it has no member/snap/db")]
    NoDatabase,
    /// The WAL of a data directory was not found.
    #[error("{} contains no WAL files: if etcd ran with --wal-dir, pass that directory as --etcd-wal-dir", .0.display())]
    NoWal(PathBuf),
    /// The database may lack acknowledged writes.
    #[error(
        "{cause}, so member/snap/db may lack acknowledged writes: start etcd again, and restore a file from `etcdctl \
         snapshot save`; to accept the loss instead, restore member/snap/db with --skip-hash-check"
    )]
    Incomplete {
        /// What the WAL shows.
        cause: String,
    },
    /// A file could not be opened or read.
    #[error("failed to read {}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
}

impl ReadError {
    pub(super) fn damaged(offset: u64, cause: impl Into<String>) -> Self {
        Self::Damaged { offset, cause: cause.into() }
    }

    pub(super) fn unsupported(offset: u64, cause: impl Into<String>) -> Self {
        Self::Unsupported { offset, cause: cause.into() }
    }

    pub(super) fn io(path: impl Into<PathBuf>, error: io::Error) -> Self {
        Self::Io { path: path.into(), error }
    }
}
