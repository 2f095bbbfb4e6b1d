//! Selects the initial state: the newest intact checkpoint whose next entry is still in the log.
//!
//! | on disk | initial state |
//! |---|---|
//! | the newest generation is intact | that generation and the log after it |
//! | only the previous one is intact | that one: the log is purged only up to the older of the two |
//! | none usable, log never purged | an empty state and the whole log |
//! | none usable, log purged | one repaired with peers' records, or a peer's checkpoint; vote and log are kept |
//!
//! A checkpoint that was received but not yet installed at a power loss is valid too, because it holds committed
//! state. If the log ends before it or conflicts with it, the log restarts after it: the dropped entries are either
//! in the checkpoint or were never committed.

use std::sync::Arc;

use raft_storage::{Generation, Position, Wal, WalError};
use state_machine::Core;

use super::upgrade;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::storage::{Loaded, Storage, TableSets};
use crate::checkpoint::store;
use crate::types::StoredMembership;

/// The state with which a replica starts.
#[derive(Default)]
pub(crate) struct Start {
    pub(crate) core: Core,
    pub(crate) membership: StoredMembership,
    pub(crate) newest: Option<(Generation, StoredMembership)>,
    /// The tables of `newest`.
    pub(crate) tables: Option<Arc<TableSets>>,
}

impl Start {
    pub(crate) fn of(generation: Generation, Loaded { core, membership, tables }: Loaded) -> Self {
        Self { core, newest: Some((generation, membership.clone())), membership, tables: Some(tables) }
    }
}

/// The result of recovery from the local disk.
pub(crate) enum OnDisk {
    /// The disk has a usable state.
    Start(Box<Start>),
    /// A peer's checkpoint at or above this position is needed. It replaces these damaged ones.
    NeedsCheckpoint(Position, Vec<Generation>),
}

/// Loads the newest usable state from the local disk. Blocks.
pub(crate) fn from_disk(wal: &Wal, storage: &Storage) -> Result<OnDisk, CheckpointError> {
    let purged = wal.purged();
    let mut damaged = Vec::new();
    for generation in store::usable(&*storage.generations)? {
        if purged.is_some_and(|purged| purged.index > generation.position.index) {
            tracing::warn!(
                name = generation.name,
                ?purged,
                "skipping a checkpoint that is too old: the log entries after it have been purged"
            );
            continue;
        }
        match upgrade::load(storage, &generation) {
            Ok((generation, loaded)) => {
                remove_damaged(storage, &damaged)?;
                return Ok(OnDisk::Start(Box::new(Start::of(generation, loaded))));
            }
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => {
                tracing::error!(%error, name = generation.name, "failed to load a checkpoint; trying the previous one");
                damaged.push(generation);
            }
        }
    }
    match purged {
        Some(purged) => Ok(OnDisk::NeedsCheckpoint(purged, damaged)),
        None => remove_damaged(storage, &damaged).map(|()| OnDisk::Start(Box::default())),
    }
}

/// Removes damaged generations once there is a state without them. They must not count among the two that log purging
/// relies on.
pub(crate) fn remove_damaged(storage: &Storage, damaged: &[Generation]) -> Result<(), CheckpointError> {
    Ok(damaged.iter().try_for_each(|generation| storage.generations.remove(&generation.name))?)
}

/// Ensures that the log contains the initial checkpoint's position or starts right after it. Blocks.
pub(crate) fn fit_log(wal: &Wal, position: Position) -> Result<(), WalError> {
    if wal.position(position.index) == Some(position) {
        return Ok(());
    }
    if wal.last().is_some_and(|last| last.index >= position.index) {
        tracing::warn!(
            ?position,
            "the Raft log conflicts with the checkpoint; discarding its uncommitted tail"
        );
    }
    wal.truncate_after(wal.purged().map(|purged| purged.index))?;
    wal.purge(position)?;
    wal.sync().map(drop)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use raft_storage::{LogEntry, MemDisk, WalOptions};

    use super::*;

    const fn at(term: u64, index: u64) -> Position {
        Position { term, index }
    }

    /// What is found after the power went right after a log with these entries was made to fit a checkpoint.
    fn fitted(entries: &[Position], checkpoint: Position) -> (Option<Position>, Option<Position>) {
        let disk = MemDisk::new();
        let open = |disk: &MemDisk| {
            Wal::open(Arc::new(disk.clone()), Path::new("/log"), WalOptions::default()).unwrap().0
        };
        let wal = open(&disk);
        for entry in entries {
            wal.append([LogEntry { position: *entry, payload: Bytes::from_static(b"entry") }]).unwrap();
        }
        wal.sync().unwrap();
        fit_log(&wal, checkpoint).unwrap();
        let wal = open(&disk.crash(1));
        (wal.purged(), wal.last())
    }

    #[test]
    fn a_log_that_has_the_position_stays() {
        assert_eq!(fitted(&[at(1, 0), at(1, 1), at(2, 2)], at(1, 1)), (None, Some(at(2, 2))));
    }

    /// A peer's checkpoint was on disk, and the jump of the log was not.
    #[test]
    fn a_log_that_ends_before_the_checkpoint_starts_after_it() {
        assert_eq!(fitted(&[at(1, 0), at(1, 1)], at(3, 9)), (Some(at(3, 9)), Some(at(3, 9))));
        assert_eq!(fitted(&[], at(3, 9)), (Some(at(3, 9)), Some(at(3, 9))));
    }

    #[test]
    fn a_log_that_contradicts_the_checkpoint_starts_after_it() {
        assert_eq!(fitted(&[at(1, 0), at(1, 1), at(1, 2)], at(2, 1)), (Some(at(2, 1)), Some(at(2, 1))));
    }
}
