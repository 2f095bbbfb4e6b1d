//! Defines the errors of starting a replica.

use server_runtime::net::BindError;
use thiserror::Error;

/// The reason why a replica failed to start.
#[derive(Debug, Error)]
pub enum StartError {
    /// A listen address could not be bound, or is not allowed.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The local address of a bound port could not be read.
    #[error("failed to read the local address of a port: {0}")]
    Address(#[source] std::io::Error),
    /// A config key has an invalid value.
    #[error("{key}: {why}")]
    Config {
        /// The name of the config key.
        key: &'static str,
        /// What is wrong with the value, and how to correct it.
        why: String,
    },
    /// Consensus failed to start, for example because the data directory is unusable.
    #[error(transparent)]
    Raft(#[from] consensus::StartError),
    /// Shutdown began before the replica had joined a cluster.
    #[error("shut down before the cluster was formed")]
    Stopped,
}
