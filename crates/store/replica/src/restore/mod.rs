//! Restores a snapshot into a replica's data directory, as the initial state of a new cluster.
//!
//! [`restore`] reads the native format, and [`EtcdState`] reads etcd's. [`Salvage`] makes a snapshot of a damaged
//! data directory.

mod etcd;
mod oversized;
mod salvage;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use consensus::{REVISION_BUMP, Restore, RestoreWalDir, Staging};
use etcd_api::snapshot::{Reader, SnapshotError, Summary};
use kv_types::auth::ROOT;
use kv_types::{Command, Identity, LeaseId, RangeRequest, Revision};
use state_machine::Core;
use thiserror::Error;

pub use self::etcd::{EtcdSource, EtcdState, LoadError};
pub use self::salvage::Salvage;
use crate::config::ReplicaOptions;
use crate::error::StartError;
use crate::seams::SystemRng;

/// The default amount that a restore adds to the snapshot's revision, so that clients never see the revision decrease.
pub const DEFAULT_BUMP: Revision = REVISION_BUMP;

/// The reason why a restore failed.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The snapshot file is unreadable or invalid.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The configuration is invalid, or the data directory is unusable.
    #[error(transparent)]
    Start(#[from] StartError),
    /// `cluster.initial` does not list this replica's name.
    #[error("cluster.initial does not name this replica, {0:?}")]
    NotNamed(String),
}

/// The result of a successful restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The snapshot's own description: its revision, size and origin.
    pub summary: Summary,
    /// The id of the new cluster.
    pub cluster_id: u64,
    /// The revision at which the new cluster starts.
    pub revision: Revision,
    /// The names of the other initial members. Start them with empty data directories; this replica sends them the
    /// state.
    pub others: Vec<String>,
}

impl Restored {
    fn new(summary: Summary, created: &consensus::Restored, target: Restore) -> Self {
        let others = target.others.into_iter().map(|other| other.name).collect();
        Self { summary, cluster_id: created.cluster_id, revision: created.revision, others }
    }
}

/// A read-only view of the restored state, before the new cluster's first write.
pub struct Beginning<'a> {
    core: &'a Core,
    /// The id of the new cluster.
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

    /// True if the store requires its clients to authenticate.
    pub fn has_authentication(&self) -> bool {
        self.core.auth().is_enabled()
    }

    /// True if a store user can authenticate, other than the `root` without a password that stands for admins' certificates.
    pub fn has_users(&self) -> bool {
        let mut users = self.core.auth().users().iter();
        self.has_authentication()
            && users.any(|(name, user)| name != kv_types::auth::ROOT || user.password.is_some())
    }

    /// True if `test` accepts the value of a key with this prefix, or if such a value cannot be read.
    pub fn any_value(&self, prefix: &str, test: impl Fn(&[u8]) -> bool) -> bool {
        let Ok(mut lookup) = self.core.lookup(&RangeRequest::prefix(prefix.to_owned())) else { return false };
        while !lookup.is_empty() {
            if lookup
                .load_part(1 << 20)
                .map_or(true, |part| part.contents().any(|content| test(content.value)))
            {
                return true;
            }
        }
        false
    }

    /// Returns the keys with this prefix whose value `test` accepts, or cannot be read.
    pub fn keys_where(&self, prefix: &str, test: impl Fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
        let all = RangeRequest { keys_only: true, ..RangeRequest::prefix(prefix.to_owned()) };
        let kvs = self.core.range(&all).map(|reply| reply.kvs).unwrap_or_default();
        let is_accepted = |key: &Vec<u8>| {
            let one = RangeRequest { range: kv_types::KeyRange::one(key.clone()), ..RangeRequest::default() };
            self.core.range(&one).map_or(true, |reply| reply.kvs.iter().any(|kv| test(&kv.value)))
        };
        kvs.iter().map(|kv| kv.key.to_vec()).filter(is_accepted).collect()
    }

    /// Returns the leases to which keys with this prefix are attached.
    pub fn leases_of(&self, prefix: &str) -> BTreeSet<LeaseId> {
        let all = RangeRequest { keys_only: true, ..RangeRequest::prefix(prefix.to_owned()) };
        let kvs = self.core.range(&all).map(|reply| reply.kvs).unwrap_or_default();
        kvs.iter().map(|kv| kv.lease).filter(|lease| *lease != 0).collect()
    }
}

/// Restores the snapshot `file` into the data directory of `options`. `first` returns the commands to apply before the
/// new cluster starts. Blocks the calling thread.
pub fn restore(
    options: &ReplicaOptions,
    file: &Path,
    revision_bump: Revision,
    first: impl FnOnce(&Beginning<'_>) -> Vec<Command>,
) -> Result<Restored, RestoreError> {
    // The whole file is checked before anything is written.
    let summary = open(file)?.finish()?;
    let (restore, wal_dir) = (target(options, revision_bump)?, target_wal_dir(options)?);
    let mut reader = open(file)?;
    // The file was verified above, so an error here is an I/O error. It leaves the state incomplete.
    let records = std::iter::from_fn(move || reader.record().ok().flatten());
    let staging = Staging::new(&options.data_dir, options.checkpoints());
    let restored = restore.run_in(staging, &SystemRng, records, |core, cluster_id| {
        as_root(core, first(&Beginning { core, cluster_id, snapshot_revision: summary.revision }))
    });
    let restored = restored.and_then(|restored| wal_dir.take_log(&SystemRng).map(|()| restored));
    Ok(Restored::new(summary, &restored.map_err(StartError::from)?, restore))
}

/// With authentication enabled, the state rejects a write without a user. It then always has the user `root`.
fn as_root(core: &Core, commands: Vec<Command>) -> Vec<Command> {
    let Some(root) = core.auth().users().get(ROOT) else { return commands };
    let who = Identity { user: ROOT.to_owned(), since: root.since };
    let with_user = |command| match command {
        Command::AsUser { .. } => command,
        _ => Command::AsUser { who: who.clone(), command: Box::new(command) },
    };
    commands.into_iter().map(with_user).collect()
}

/// Checks that the `wal-dir` of `options`, if there is one, can take a new log.
fn target_wal_dir(options: &ReplicaOptions) -> Result<RestoreWalDir, RestoreError> {
    Ok(RestoreWalDir::check(&options.data_dir, options.separate_wal_dir()).map_err(StartError::from)?)
}

/// Describes the data directory and the cluster that `options` ask for.
fn target(options: &ReplicaOptions, revision_bump: Revision) -> Result<Restore, RestoreError> {
    // The member would take itself for the only one.
    if !options.discovery_srv.is_empty() && options.initial.is_empty() {
        let why =
            "a restore does not query DNS: list all members with --set cluster.initial=NAME=HOST:PORT,..."
                .into();
        return Err(StartError::Config { key: "cluster.discovery-srv", why }.into());
    }
    let raft = options.raft(options.listen_client, options.listen_peer)?;
    let (mine, others): (Vec<_>, _) =
        raft.initial.into_iter().partition(|member| member.name == raft.node_name);
    let me = mine.into_iter().next().ok_or(RestoreError::NotNamed(raft.node_name))?;
    Ok(Restore {
        data_dir: raft.data_dir,
        cluster_name: raft.cluster_name,
        client_addr: raft.client_addr,
        me,
        others,
        revision_bump,
    })
}

fn open(file: &Path) -> Result<Reader<File>, SnapshotError> {
    let opened = File::open(file)?;
    let length = opened.metadata().map(|found| found.len())?;
    Reader::open(opened, length)
}
