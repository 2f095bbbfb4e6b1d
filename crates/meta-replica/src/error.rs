//! Defines the errors of starting a replica.

use process_kit::net::BindError;
use thiserror::Error;

/// Why a replica does not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// A port.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A port that was bound has no address.
    #[error("the port's address cannot be read: {0}")]
    Address(#[source] std::io::Error),
    /// A key that cannot work.
    #[error("{key}: {why}")]
    Config {
        /// The key.
        key: &'static str,
        /// What is wrong.
        why: String,
    },
    /// Consensus or its disk.
    #[error(transparent)]
    Raft(#[from] meta_raft::StartError),
    /// The shutdown came first.
    #[error("stopped before the cluster was formed")]
    Stopped,
}
