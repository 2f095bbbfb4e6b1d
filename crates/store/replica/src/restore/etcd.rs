//! Loads etcd's snapshot or data directory into a state, and writes that as a replica's data directory.

use std::path::Path;

use consensus::{Restore, RestoreWalDir, Staging};
use etcd_api::snapshot::Summary;
use etcd_snapshot::{Checksum, Item, ReadError, Reader};
use kv_types::seams::Rng as _;
use kv_types::{Command, Revision};
use state_machine::{Builder, Core, ImportError};
use thiserror::Error;

use super::oversized::{MAX_VERSION_BYTES, Oversized};
use super::{Beginning, RestoreError, Restored, target, target_wal_dir};
use crate::config::ReplicaOptions;
use crate::error::StartError;
use crate::seams::SystemRng;

/// Where etcd's data is.
#[derive(Debug, Clone, Copy)]
pub enum EtcdSource<'a> {
    /// A snapshot, which ends with a checksum.
    Snapshot(&'a Path),
    /// A copy of etcd's database, which may lack the checksum.
    Database(&'a Path),
    /// The data directory of a stopped etcd, and its `--wal-dir` if it had one.
    DataDir(&'a Path, Option<&'a Path>),
}

impl<'a> EtcdSource<'a> {
    /// Returns the source that `path` is, or `None` if it is a file in another format.
    pub fn of(path: &'a Path, wal_dir: Option<&'a Path>, skip_hash_check: bool) -> Option<Self> {
        if path.is_dir() {
            return Some(Self::DataDir(path, wal_dir));
        }
        let file = if skip_hash_check { Self::Database(path) } else { Self::Snapshot(path) };
        etcd_snapshot::is_etcd(path).then_some(file)
    }

    fn open(self) -> Result<Reader, ReadError> {
        match self {
            Self::Snapshot(path) => Reader::open(path, Checksum::Required),
            Self::Database(path) => Reader::open(path, Checksum::Optional),
            Self::DataDir(dir, wal_dir) => Reader::open_data_dir(dir, wal_dir),
        }
    }
}

/// The reason why etcd's data could not be loaded.
#[derive(Debug, Error)]
pub enum LoadError {
    /// The source is unreadable, invalid or in use.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The source's records do not form a state.
    #[error(transparent)]
    State(#[from] ImportError),
    /// The configuration is invalid, or the data directory is unusable.
    #[error(transparent)]
    Target(#[from] RestoreError),
    /// A key's current value cannot be stored.
    #[error(
        "the key \"{key}\" has {bytes} bytes with its value, and the limit is {MAX_VERSION_BYTES}: delete it or \
         store a smaller value in etcd, and restore again"
    )]
    TooLarge {
        /// The start of the key, escaped.
        key: String,
        /// The size of the key and its value.
        bytes: usize,
    },
}

/// etcd's data, verified and ready to become a data directory.
pub struct EtcdState {
    core: Core,
    staging: Staging,
    target: Restore,
    wal_dir: RestoreWalDir,
    summary: Summary,
    warnings: Vec<String>,
}

impl EtcdState {
    /// Reads the whole source for the replica of `options`. Dropping the result leaves no files. Blocks the calling thread.
    pub fn load(options: &ReplicaOptions, source: EtcdSource<'_>) -> Result<Self, LoadError> {
        Self::load_from(options, source, 0)
    }

    /// Leaves out the history before the revision `oldest`, and starts over if a later value is too large to store.
    fn load_from(
        options: &ReplicaOptions,
        source: EtcdSource<'_>,
        oldest: Revision,
    ) -> Result<Self, LoadError> {
        let target = target(options, 0)?;
        target.check().map_err(|error| RestoreError::Start(error.into()))?;
        let wal_dir = target_wal_dir(options)?;
        let mut reader = source.open()?;
        let mut staging = Staging::new(&options.data_dir, options.checkpoints());
        let compact_revision = reader.compact_revision().max(oldest);
        let mut builder = Builder::new(compact_revision, options.history_max_bytes.0)
            .storing(|version| staging.store(version));
        let (mut leases, mut oversized) = (0, Oversized::default());
        while let Some(item) = reader.next_item()? {
            match item {
                Item::Lease(lease) => {
                    leases += 1;
                    builder.lease(lease.id, lease.ttl_s, lease.remaining_s);
                }
                Item::User(user) => builder.user(user.name, user.password, user.roles),
                Item::Role(role) => builder.role(role.name, role.permissions),
                Item::Version(version) => builder.version(oversized.filter(version.kv))?,
            }
        }
        if let Some((key, bytes)) = oversized.remaining() {
            return Err(LoadError::TooLarge {
                key: key[..key.len().min(200)].escape_ascii().to_string(),
                bytes,
            });
        }
        if oversized.replaced_at > compact_revision {
            drop(builder);
            drop(staging);
            return Self::load_from(options, source, oversized.replaced_at);
        }
        let (members, listed) = (reader.members(), target.others.len() + 1);
        check_members(source, members, listed)?;
        let header = reader.finish()?;
        builder.auth(
            header.auth_enabled,
            header.auth_revision,
            std::array::from_fn(|_| SystemRng.next_u64() as u8),
        );
        let mut core = builder.finish(header.revision)?;
        staging.attach(&mut core).map_err(|error| RestoreError::Start(error.into()))?;
        let summary = Summary {
            revision: header.revision,
            compact_revision: header.compact_revision,
            keys: core.key_count(),
            leases,
            live_bytes: core.live_bytes(),
            index: header.index,
            ..Summary::default()
        };
        let warnings = warnings(options, &core, &summary, oldest, (members, listed));
        Ok(Self { core, staging, target, wal_dir, summary, warnings })
    }

    /// Returns a view of the state. It has no cluster id yet.
    pub fn view(&self) -> Beginning<'_> {
        Beginning { core: &self.core, cluster_id: 0, snapshot_revision: self.summary.revision }
    }

    /// Describes how the new cluster will differ from the source, or what will keep it from accepting writes.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Creates the data directory. A `revision_bump` of 0 keeps the revision and the history. `first` returns the
    /// commands to apply before the new cluster starts. Blocks the calling thread.
    pub fn restore(
        self,
        revision_bump: Revision,
        first: impl FnOnce(&Beginning<'_>) -> Vec<Command>,
    ) -> Result<Restored, RestoreError> {
        let Self { core, staging, target, wal_dir, summary, .. } = self;
        let target = Restore { revision_bump, ..target };
        let restored = target.run_on_any_member(&SystemRng, (core, staging), |core, cluster_id| {
            super::as_root(core, first(&Beginning { core, cluster_id, snapshot_revision: summary.revision }))
        });
        let restored = restored.and_then(|restored| wal_dir.take_log(&SystemRng).map(|()| restored));
        Ok(Restored::new(summary, &restored.map_err(StartError::from)?, target))
    }
}

/// etcd ignores --initial-cluster after the first start, so each member's may be another outdated list.
fn check_members(source: EtcdSource<'_>, members: usize, listed: usize) -> Result<(), RestoreError> {
    if !matches!(source, EtcdSource::DataDir(..)) || members < 2 || members == listed {
        return Ok(());
    }
    let why = format!(
        "lists {listed} of etcd's {members} members: list the current ones on every member, or restore a snapshot to \
         change the cluster's size"
    );
    Err(StartError::Config { key: "cluster.initial", why }.into())
}

fn warnings(
    options: &ReplicaOptions,
    core: &Core,
    source: &Summary,
    oldest: Revision,
    members: (usize, usize),
) -> Vec<String> {
    let mut warnings = Vec::new();
    if oldest > 0 {
        warnings.push(format!(
            "the history has a value above the limit of {MAX_VERSION_BYTES} bytes, so it is compacted at revision {oldest}"
        ));
    }
    if core.compact_revision() > source.compact_revision.max(oldest) {
        warnings.push(format!(
            "the history exceeds history.max-bytes ({}), so it is compacted at revision {}; to keep more, raise that \
             key for the restore and for every replica",
            options.history_max_bytes,
            core.compact_revision()
        ));
    }
    let used = core.live_bytes() + if options.history_max_bytes.0 == 0 { core.history_bytes() } else { 0 };
    if used > options.quota.0 {
        warnings.push(format!(
            "the data has {used} bytes, above the quota of {}: the cluster rejects puts until you raise quota \
             (--quota-backend-bytes) or delete keys",
            options.quota
        ));
    }
    let missing = core.leases().len() as u64 - source.leases;
    if missing > 0 {
        warnings.push(format!(
            "keys are attached to {missing} leases that the snapshot lacks; as in etcd, these keys do not expire"
        ));
    }
    if let (before @ 2.., listed) = members
        && before != listed
    {
        warnings.push(format!(
            "etcd had {before} members, but cluster.initial lists {listed}: restoring another member with another list \
             creates a separate cluster"
        ));
    }
    warnings
}
