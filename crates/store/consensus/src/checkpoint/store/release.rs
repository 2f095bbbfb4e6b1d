//! Frees the files that only slow readers and abandoned transfers still hold.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft_storage::GenerationError;
use raft_storage::table::{Kind, TableName};

use super::{CheckpointError, Checkpoints};
use crate::checkpoint::storage::selections;

impl Checkpoints {
    /// Moves the readers of removed checkpoints to the current one, and deletes their files. Returns false if some are
    /// still in use, for example by a read in progress.
    pub(crate) async fn release_readers(self: &Arc<Self>) -> Result<bool, CheckpointError> {
        // Lock first, because the holder may be a transfer that is about to be interrupted.
        let writing = self.writing.clone().lock_owned().await;
        let applied = *self.state.applied().borrow();
        // A transfer that this replica still needs must be left as it is.
        if self.partial().is_some_and(|(fingerprint, _)| Some(fingerprint.index()) > applied) {
            return Ok(false);
        }
        self.write_locked(writing, |this| {
            if this.suspended.lock().take().is_some() {
                this.has_unused.store(true, Ordering::Relaxed);
            }
            let found = this.storage.generations.list()?;
            // It may be a peer's checkpoint that is about to be installed.
            if found.iter().any(|found| found.as_ref().is_err_and(|bad| !is_damaged(&bad.error))) {
                return Ok(false);
            }
            let generations: Vec<_> = found.into_iter().flatten().collect();
            let mut kept = BTreeSet::new();
            for generation in &generations {
                match this.storage.tables_of(generation) {
                    Ok(names) => kept.extend(names.into_iter().flatten()),
                    Err(error) if is_damaged(&error) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            let current = this.tables().unwrap_or_default()[Kind::Values as usize].clone();
            this.storage.readers.release(&generations, &kept, current);
            if this.has_unused.load(Ordering::Relaxed) {
                this.remove_unused_tables()?;
            }
            Ok(!this.has_unused.load(Ordering::Relaxed))
        })
        .await
    }

    /// Removes the generations that are damaged. Call it only while two intact ones exist.
    pub(crate) async fn remove_damaged(self: &Arc<Self>) -> Result<(), CheckpointError> {
        self.write(|this| {
            let bad = this.storage.generations.list()?.into_iter().filter_map(Result::err);
            let mut damaged = bad.filter(|bad| is_damaged(&bad.error));
            Ok(damaged.try_for_each(|bad| this.storage.generations.remove(&bad.name))?)
        })
        .await
    }

    /// Returns the state's tables that have dead records, each with the size of its live ones.
    pub(crate) fn fragmented_tables(&self) -> BTreeSet<(TableName, u64)> {
        let sets = self.tables().unwrap_or_default();
        let fragmented = selections(&sets).filter(|selection| selection.dead_bytes() > 0);
        fragmented.map(|selection| (selection.table().name(), selection.live_bytes())).collect()
    }
}

/// False for an I/O error that may pass.
fn is_damaged(error: &GenerationError) -> bool {
    !matches!(error, GenerationError::Io { source, .. } if source.kind() != std::io::ErrorKind::NotFound)
}
