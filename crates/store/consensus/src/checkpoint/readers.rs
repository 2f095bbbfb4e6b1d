//! Tracks the readers of old checkpoints, so that they can be made to release their files.
//!
//! A range, a snapshot or a watch keeps the value tables of the checkpoint that it started with, for as long as its
//! client takes. Releasing moves it to the current tables. Records have the same ids there, so it continues unless it
//! needs a value that has been compacted. A transfer of an old checkpoint ends, and starts again with the newest.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raft_storage::Generation;
use raft_storage::table::{TableName, TableSet};
use tokio::sync::watch;

/// The value tables that the readers of one checkpoint use.
pub(crate) struct PinnedTables(Mutex<(Arc<TableSet>, bool)>);

impl PinnedTables {
    /// Returns the tables, and true if they are those of a later checkpoint.
    pub(crate) fn get(&self) -> (Arc<TableSet>, bool) {
        self.0.lock().clone()
    }
}

/// The readers of this replica's checkpoints.
#[derive(Default)]
pub(crate) struct Readers {
    pins: Mutex<Vec<Weak<PinnedTables>>>,
    /// The numbers of the generations that were on disk at the last release.
    kept: watch::Sender<BTreeSet<u64>>,
}

impl Readers {
    /// Keeps the files of `set` on disk until the result is dropped or released.
    pub(crate) fn pin(&self, set: TableSet) -> Arc<PinnedTables> {
        let pinned = Arc::new(PinnedTables(Mutex::new((Arc::new(set), false))));
        let mut pins = self.pins.lock();
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&pinned));
        pinned
    }

    /// Releases all files except `generations` and their `tables`. `current` are the values of the state.
    pub(crate) fn release(
        &self,
        generations: &[Generation],
        tables: &BTreeSet<TableName>,
        current: TableSet,
    ) {
        let current = Arc::new(current);
        for pinned in self.pins.lock().iter().filter_map(Weak::upgrade) {
            let mut pinned = pinned.0.lock();
            if pinned.0.selections().iter().any(|selection| !tables.contains(&selection.table().name())) {
                *pinned = (current.clone(), true);
            }
        }
        self.kept.send_replace(generations.iter().map(|generation| generation.number).collect());
    }

    /// Runs a transfer of `generation`, and fails it if that generation's files are released.
    pub(crate) async fn unless_released<T>(
        &self,
        generation: Option<u64>,
        transfer: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut kept = self.kept.subscribe();
        let released = async {
            // The sender lives as long as `self`.
            while kept.changed().await.is_ok() && generation.is_none_or(|it| kept.borrow().contains(&it)) {}
        };
        tokio::select! {
            biased;
            done = transfer => done,
            () = released => Err(io::Error::other("the checkpoint was replaced to free disk space")),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::checkpoint::storage::Storage;

    #[test]
    fn a_stalled_transfer_ends_once_its_checkpoint_is_released() {
        let storage = Storage::on(Arc::new(raft_storage::MemDisk::new()));
        let position = raft_storage::Position { term: 1, index: 1 };
        let generation = storage.generations.build(position, &[], &mut std::iter::empty()).unwrap();
        let (readers, stalled) = (Readers::default(), std::future::pending::<io::Result<()>>());
        let mut transfer = Box::pin(readers.unless_released(Some(generation.number), stalled));
        assert!(transfer.as_mut().now_or_never().is_none());
        readers.release(&[generation], &BTreeSet::new(), TableSet::default());
        assert!(transfer.as_mut().now_or_never().is_none(), "its checkpoint is still stored");
        readers.release(&[], &BTreeSet::new(), TableSet::default());
        assert!(transfer.now_or_never().unwrap().is_err());
    }
}
