//! Describes why a node failed to start.

use std::io;
use std::path::PathBuf;

use server_runtime::{BindError, ConfigError};
use thiserror::Error;

/// Why a node failed to start.
#[derive(Debug, Error)]
pub enum NodeError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node port could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The package store could not be opened.
    #[error(transparent)]
    Store(#[from] package_files::StoreError),
    /// Another process holds the lock on the work directory.
    #[error("work-dir {}: another process{holder} uses it; each node needs a work-dir of its own", path.display())]
    InUse {
        /// The work directory.
        path: PathBuf,
        /// ` (pid N)`, if known.
        holder: String,
    },
    /// A process of an earlier run cannot be killed.
    #[error(
        "{}: failed to kill a process of an earlier attempt; the node cannot start until that process has exited",
        path.display()
    )]
    Leftover {
        /// The attempt's directory.
        path: PathBuf,
    },
    /// An I/O operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}
