//! Reads what is left of the state in a damaged data directory, and lists what is lost.
//!
//! A salvage changes no record in the directory. Its result may differ from the state of every replica, so it can only
//! start a new cluster, like a snapshot.
//!
//! 1. `log` reads every intact entry of the log.
//! 2. `checkpoint` chooses a checkpoint, and finds copies of its damaged records.
//! 3. The whole log is applied, as in `force_new_cluster`.
//! 4. The keys whose values are still unreadable are deleted, and so is the history.
//!
//! A record is recovered if another file has it too, or if only one byte is wrong. If both checkpoints are lost, the
//! salvage succeeds only if the log was never purged.

mod checkpoint;
mod log;
mod loss;

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raft_storage::{DirectoryLock, Disk, RealDisk};
use state_machine::{Core, Loaded, Needs, Version};

use self::checkpoint::Base;
use self::log::Log;
pub use self::loss::Loss;
use super::data_dir::{CHECKPOINT_DIR, LOG_DIR, open_storage};
use super::fetch::stored_members;
use super::force_new_cluster::apply_log;
use super::wal_dir;
use crate::checkpoint::storage::Storage;
use crate::config::CheckpointOptions;
use crate::error::StartError;
use crate::types::metrics::Latencies;

/// Stands in for a lost value while the log is applied. A put that keeps the value passes it on.
const LOST_VALUE: &[u8] = b"\0\xff\0metastore: lost value\0\xff\0";

/// The state that a damaged data directory still yields.
pub struct Salvaged {
    /// The live keys, the leases and the users. It reads large values from the directory.
    pub core: Core,
    /// What the state lacks.
    pub losses: Vec<Loss>,
    /// The number of damaged records that were recovered.
    pub recovered: usize,
    /// The number of members in the replica's cluster.
    pub members: usize,
    _lock: DirectoryLock,
}

impl Salvaged {
    /// Reads the data directory of a stopped replica, and keeps it locked. `wal_dir` is needed only if that has moved
    /// since the last start. Blocks.
    pub fn read(dir: &Path, wal_dir: Option<&Path>, options: CheckpointOptions) -> Result<Self, StartError> {
        let failed =
            |why: &dyn Display| StartError::Disk { dir: dir.display().to_string(), why: why.to_string() };
        let names = RealDisk.list(dir).map_err(|error| failed(&error))?;
        if !names.iter().any(|name| name == CHECKPOINT_DIR || name == LOG_DIR) {
            return Err(failed(&"it has neither a log nor checkpoints: pass the replica's data-dir"));
        }
        let lock = DirectoryLock::acquire(&RealDisk, dir)
            .map_err(|error| StartError::Identity(format!("{error}; a salvage needs a stopped replica")))?;
        let wal_dir =
            wal_dir.map_or_else(|| wal_dir::last_used(&RealDisk, dir), |it| Ok(Some(it.to_owned())));
        let wal_dir = wal_dir.map_err(|error| failed(&format!("{error}: pass --wal-dir")))?;
        if let Some(other) = wal_dir.as_deref().filter(|other| wal_dir::is_foreign(&RealDisk, dir, other)) {
            let why = format!(
                "the log in {} belongs to another data directory: correct --wal-dir",
                other.display()
            );
            return Err(failed(&why));
        }
        let log = Log::read(dir, &wal_dir.as_deref().unwrap_or(dir).join(LOG_DIR))
            .map_err(|error| failed(&error))?;
        let storage = open_storage(Arc::new(RealDisk), dir, options, Arc::new(Latencies::of_disk()));
        Self::of(&storage.map_err(|error| failed(&error))?, &log, lock).map_err(|error| failed(&error))
    }

    fn of(storage: &Storage, log: &Log, lock: DirectoryLock) -> Result<Self, String> {
        let Base { mut core, mut losses, recovered, unreadable, known_index } = Base::choose(storage, log)?;
        let mut members = stored_members(storage).len();
        if log.continues(core.applied()) {
            let cause = log.damage.clone().unwrap_or_default();
            let gaps = log.gaps_after(core.applied());
            losses.extend(gaps.map(|indexes| Loss::Gap { indexes, cause: cause.clone() }));
            let load = |index, needs: Needs, loaded: &mut Loaded| {
                let compared = needs.load_or(loaded, LOST_VALUE);
                losses.extend(compared.iter().map(|version| Loss::Compare { index, key: key_of(version) }));
                Ok(())
            };
            members = apply_log(&mut core, &log.wal, load)?.unwrap_or(members);
        }
        let applied =
            core.applied().ok_or("no checkpoint and no log entry is readable: restore a backup")?.index;
        if log.has_unknown_end || known_index > Some(applied) {
            let cause =
                log.damage.as_deref().unwrap_or("a later checkpoint or log entry is unusable").to_owned();
            losses.push(Loss::Entries { after: applied, revision: core.revision(), cause });
        }
        let is_lost =
            |version: &&Version| unreadable.contains(&version.id()) || version.content().value == LOST_VALUE;
        let lost: Vec<_> =
            core.live_versions().filter(is_lost).map(|it| (key_of(it), it.content().mod_revision)).collect();
        let keys: Vec<_> = lost.iter().map(|(key, _)| key.clone()).collect();
        losses.extend(lost.into_iter().map(|(key, revision)| Loss::Value { key, revision }));
        Ok(Self { core: core.without(&keys), losses, recovered, members, _lock: lock })
    }
}

fn key_of(version: &Version) -> Bytes {
    Bytes::copy_from_slice(version.content().key)
}
