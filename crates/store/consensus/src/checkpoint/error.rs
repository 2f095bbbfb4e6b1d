//! Defines the errors of building, loading and receiving checkpoints.

use std::io;

use raft_storage::table::TableError;
use raft_storage::{Generation, GenerationError, Position};
use thiserror::Error;

/// The reason why a checkpoint could not be built or loaded.
#[derive(Debug, Error)]
pub(crate) enum CheckpointError {
    /// No entry has been applied yet.
    #[error("no state to checkpoint: no entry has been applied")]
    Empty,
    /// Reading the state revealed that it is corrupt in memory.
    #[error("the state does not match its hash, which indicates faulty memory or a bug")]
    CorruptState,
    /// The disk cannot hold another checkpoint.
    #[error("a checkpoint needs about {needed} bytes, but only {available} can be freed on the disk")]
    NoSpace {
        /// Estimated size of the checkpoint.
        needed: u64,
        /// Free space, including what the replica could release.
        available: u64,
    },
    /// The replica is stopping.
    #[error("this replica is stopping")]
    Stopping,
    /// The thread that writes checkpoints panicked or failed to start.
    #[error("checkpoint thread failed: {0}")]
    Thread(#[source] io::Error),
    /// Reading or writing the checkpoint's files failed.
    #[error(transparent)]
    Generation(#[from] GenerationError),
    /// Reading or writing one of its tables failed.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The checkpoint holds the whole state, and must be converted: see `bootstrap::upgrade`.
    #[error("the checkpoint has the format of feature level 5 or lower")]
    Unconverted,
    /// Such a checkpoint is intact, but writing its replacement failed.
    #[error(
        "failed to convert a checkpoint of feature level 5 or lower, which needs space for another copy of the data: {0}"
    )]
    Conversion(Box<Self>),
    /// The files are readable, but their content is invalid.
    #[error("invalid checkpoint at {position:?}: {reason}")]
    Content {
        /// The checkpoint's log position.
        position: Position,
        /// The defect that was found.
        reason: String,
    },
}

impl CheckpointError {
    pub(crate) fn content(generation: &Generation, reason: String) -> Self {
        Self::Content { position: generation.position, reason }
    }

    /// True if the disk is full.
    pub(crate) fn is_out_of_space(&self) -> bool {
        match self {
            Self::Generation(error) => error.is_out_of_space(),
            Self::Table(TableError::Io { source, .. }) => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            other => matches!(other, Self::NoSpace { .. }),
        }
    }

    /// True if a checkpoint that failed to load with this error may be intact.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Table(TableError::Io { .. }) | Self::Conversion(_))
            || matches!(self, Self::Generation(error) if error.is_out_of_space())
    }
}
