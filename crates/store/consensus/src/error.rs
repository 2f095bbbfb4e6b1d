//! Defines the public errors. A proposal's error says whether the command was not sent or its outcome is unknown.

use thiserror::Error;

/// The reason why a proposal returned no outcome.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// The command may have been applied, or may be applied later.
    #[error("outcome unknown: the command may have been applied")]
    Unknown,
    /// The command was not applied and never will be, so it is safe to retry.
    #[error("the command was not applied: {0}")]
    NotSent(NotSent),
    /// This replica stopped. Other replicas may still apply the command.
    #[error("outcome unknown: this replica has stopped")]
    Stopped,
}

/// Why a command never entered a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum NotSent {
    /// No leader appended the command before the deadline.
    #[error("timed out waiting for a leader")]
    NoLeader,
    /// Too many commands wait at this replica: the command could not have committed before its deadline, or did not fit.
    #[error("too many commands are in flight")]
    Overloaded,
    /// The command does not fit into a log entry.
    #[error("the command is too large")]
    TooLarge,
}

/// Why a linearizable read cannot be served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ReadError {
    /// No leader confirmed a read index, or this replica did not apply it, before the deadline.
    #[error("timed out waiting for the leader to confirm the read")]
    Timeout,
    /// This replica stopped.
    #[error("this replica has stopped")]
    Stopped,
}

/// The reason why a defragmentation is incomplete. No data is lost, and it can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DefragmentError {
    /// The disk cannot hold the files that replace the old ones.
    #[error("not enough disk space: {0}; free space, or delete and compact more keys")]
    NoSpace(String),
    /// It waited too long for this.
    #[error("timed out waiting for {0}")]
    Timeout(&'static str),
    /// A disk operation failed.
    #[error("{0}")]
    Failed(String),
    /// The state in memory failed its check, so this replica stops.
    #[error("the state in memory is corrupt")]
    CorruptState,
    /// This replica stopped.
    #[error("this replica has stopped")]
    Stopped,
}

/// The reason why a replica failed to start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// The data directory belongs to another cluster, or to another replica.
    #[error("{0}")]
    Identity(String),
    /// A running cluster rejected this replica.
    #[error("{0}")]
    Rejected(String),
    /// The data directory cannot be used.
    #[error("data directory {dir}: {why}")]
    Disk {
        /// The path of the data directory.
        dir: String,
        /// The cause of the failure.
        why: String,
    },
    /// The replica cannot recover its state from its disk or from a peer.
    #[error("{0}")]
    Recovery(String),
    /// The peer port cannot be opened.
    #[error("cannot listen for peers on {addr}: {why}")]
    Listen {
        /// The listen address.
        addr: String,
        /// The cause of the failure.
        why: String,
    },
    /// openraft or one of its threads failed to start.
    #[error("failed to start Raft: {0}")]
    Raft(String),
}
