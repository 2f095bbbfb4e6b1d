//! Installs a leader's checkpoint through openraft.

use std::io;

use openraft::type_config::alias::SnapshotOf;

use super::Raft;
use super::log_store::LogStore;
use crate::checkpoint::store::CheckpointData;
use crate::types::{TypeConfig, Vote};

/// Installs `snapshot`, and returns this replica's vote once every entry that the snapshot covers is durable here.
///
/// openraft can truncate and purge the log during the installation, and the log store waits for the sync of neither.
pub(crate) async fn install_checkpoint(
    raft: &Raft,
    log: &LogStore,
    vote: Vote,
    snapshot: SnapshotOf<TypeConfig, CheckpointData>,
) -> io::Result<Vote> {
    let response = raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)?;
    log.sync().await?;
    Ok(response.vote)
}
