//! A snapshot becomes the data directory of a replica, and with it the beginning of a new cluster.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use meta_api::snapshot::{Reader, SnapshotError, Summary};
use meta_core::Core;
use meta_raft::{REVISION_BUMP, Restore};
use meta_types::{Command, LeaseId, RangeRequest, Revision};
use process_kit::SystemRng;
use thiserror::Error;

use crate::config::ReplicaOptions;
use crate::error::StartError;

/// How far the new cluster's revisions lie above those of the snapshot, unless said otherwise.
pub const DEFAULT_BUMP: Revision = REVISION_BUMP;

/// Why nothing was restored.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The file.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The configuration, or the data directory.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The replica is not among those that are to form the cluster.
    #[error("cluster.initial does not name this replica, {0:?}")]
    NotNamed(String),
}

/// What was restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// What was in the snapshot.
    pub summary: Summary,
    /// The id of the new cluster.
    pub cluster_id: u64,
    /// The revision it begins at.
    pub revision: Revision,
    /// The replicas that get the state from this one: they are started with empty directories.
    pub others: Vec<String>,
}

/// The new cluster before its first write.
pub struct Beginning<'a> {
    core: &'a Core,
    /// Its id.
    pub cluster_id: u64,
    /// The revision of the snapshot.
    pub snapshot_revision: Revision,
}

impl Beginning<'_> {
    /// True if there is a key with this prefix.
    pub fn has(&self, prefix: &str) -> bool {
        let count = RangeRequest { count_only: true, ..RangeRequest::prefix(prefix.to_owned()) };
        self.core.range(&count).is_ok_and(|reply| reply.count > 0)
    }

    /// The leases that keys with this prefix hang on, each once.
    pub fn leases_of(&self, prefix: &str) -> BTreeSet<LeaseId> {
        let all = RangeRequest { keys_only: true, ..RangeRequest::prefix(prefix.to_owned()) };
        let kvs = self.core.range(&all).map(|reply| reply.kvs).unwrap_or_default();
        kvs.iter().map(|kv| kv.lease).filter(|lease| *lease != 0).collect()
    }
}

/// Restores a file into the data directory of a replica's configuration. `first` gives the commands that the new cluster
/// begins with. Blocks.
pub fn restore(
    options: &ReplicaOptions,
    file: &Path,
    revision_bump: Revision,
    first: impl FnOnce(&Beginning<'_>) -> Vec<Command>,
) -> Result<Restored, RestoreError> {
    // The whole file is checked before anything is written.
    let summary = open(file)?.finish()?;
    let raft = options.raft(options.listen_client, options.listen_peer)?;
    let (mine, others): (Vec<_>, _) =
        raft.initial.into_iter().partition(|member| member.name == raft.node_name);
    let me = mine.into_iter().next().ok_or(RestoreError::NotNamed(raft.node_name))?;
    let restore = Restore {
        data_dir: raft.data_dir,
        cluster_name: raft.cluster_name,
        client_addr: raft.client_addr,
        me,
        others,
        revision_bump,
    };
    let mut reader = open(file)?;
    // What fails now is the disk, and then the state is not whole.
    let records = std::iter::from_fn(move || reader.record().ok().flatten());
    let restored = restore.run(&SystemRng, records, |core, cluster_id| {
        first(&Beginning { core, cluster_id, snapshot_revision: summary.revision })
    });
    let restored = restored.map_err(StartError::from)?;
    Ok(Restored {
        summary,
        cluster_id: restored.cluster_id,
        revision: restored.revision,
        others: restore.others.into_iter().map(|other| other.name).collect(),
    })
}

fn open(file: &Path) -> Result<Reader<File>, SnapshotError> {
    let opened = File::open(file)?;
    let length = opened.metadata().map(|found| found.len())?;
    Reader::open(opened, length)
}
