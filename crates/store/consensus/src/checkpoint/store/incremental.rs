//! Paces incremental checkpoints, publishes them to the state, and deletes the tables that nothing needs any more.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::RwLockWriteGuard;
use raft_storage::table::{Kind, Selection, TableName};
use raft_storage::{Generation, GenerationError};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::{CheckpointError, Checkpoints, rank};
use crate::checkpoint::increment::{Increment, Merging, Written};
use crate::checkpoint::storage::{TableSets, TableUsage, selections};
use crate::types::StoredMembership;

/// Bytes written and synced at a time. A sync of the log may wait for one such step.
const PACED_STEP_BYTES: u64 = 256 << 10;
/// The same for a checkpoint that has to keep up with a high write rate.
const FAST_STEP_BYTES: u64 = 4 << 20;
/// Values that are evicted under one lock of the state.
const EVICTIONS_PER_LOCK: usize = 64;
/// Applying entries never waits for a checkpoint below this many new bytes.
const MIN_THROTTLE_BYTES: u64 = 64 << 20;
/// The longest pause of applying entries, short of waiting for the end of a checkpoint.
const MAX_THROTTLE_PAUSE: Duration = Duration::from_secs(1);

/// Pauses for longer the more `recent` exceeds `threshold`. Only at 1.5 times `threshold` does it wait until `writing` is
/// released. On a slow disk that takes many seconds, in which no lease could be renewed.
async fn throttle(writing: &tokio::sync::Mutex<()>, recent: u64, threshold: u64) {
    let (excess, max_excess) = (recent.saturating_sub(threshold), threshold / 2);
    if excess >= max_excess {
        drop(writing.lock().await);
    } else if excess > 0 {
        let pause = MAX_THROTTLE_PAUSE.mul_f64(excess as f64 / max_excess as f64);
        drop(tokio::time::timeout(pause, writing.lock()).await);
    }
}

/// A checkpoint in progress. The guard is last, so that unfinished files are deleted before another writer starts.
struct Job {
    increment: Increment,
    membership: StoredMembership,
    _one: OwnedMutexGuard<()>,
}

impl Checkpoints {
    /// Returns the tables of the checkpoint that the state continues.
    pub(crate) fn tables(&self) -> Option<Arc<TableSets>> {
        self.base.lock().clone()
    }

    /// True if a checkpoint is due although the log has not grown: to replace damaged ones.
    pub(crate) fn is_owed(&self) -> bool {
        self.owed.load(Ordering::Relaxed) > 0
    }

    /// True if the state's checkpoint has this table.
    pub(crate) fn has_table(&self, name: TableName) -> bool {
        self.selection(name).is_some()
    }

    /// Waits for the checkpoint in progress if `recent` new bytes show that it cannot keep up. This bounds the memory
    /// that large values take before they are on disk.
    pub(crate) async fn throttle(&self, recent: u64) {
        let threshold = self.storage.options.min_log_bytes.saturating_mul(2).max(MIN_THROTTLE_BYTES);
        throttle(&self.writing, recent, threshold).await;
    }

    /// Estimates the disk space that further checkpoints would free, if they merge tables of which one part in `one_in`
    /// is dead.
    pub(crate) fn garbage(&self, one_in: u64) -> u64 {
        let dead = self.tables().map_or(0, |sets| sets.iter().map(|set| set.reclaimable_bytes(one_in)).sum());
        dead + self.stale_bytes() + self.state.core.read().unsaved().dropped
    }

    pub(crate) fn table_usage(&self) -> TableUsage {
        let sets = self.tables().unwrap_or_default();
        TableUsage {
            live: selections(&sets).map(Selection::live_bytes).sum(),
            dead: selections(&sets).map(Selection::dead_bytes).sum::<u64>() + self.stale_bytes(),
            cached: self.storage.cache.bytes(),
        }
    }

    /// Returns the size of the values on disk, which not even a checkpoint of all versions writes again.
    pub(crate) fn stored_value_bytes(&self) -> u64 {
        self.tables().map_or(0, |sets| {
            sets[Kind::Values as usize].selections().iter().map(Selection::live_bytes).sum()
        })
    }

    /// Returns the size of the files that only the older checkpoint needs.
    pub(crate) fn stale_bytes(&self) -> u64 {
        self.stale.load(Ordering::Relaxed)
    }

    /// Writes a checkpoint of the current state.
    pub(crate) async fn build_merging(
        self: &Arc<Self>,
        merging: Merging,
    ) -> Result<Generation, CheckpointError> {
        let one = self.writing.clone().lock_owned().await;
        let this = self.clone();
        // A checkpoint that fails leaves tables behind.
        self.has_unused.store(true, Ordering::Relaxed);
        let mut started = Instant::now();
        let mut step =
            self.worker.run(move || this.advance(this.begin(merging, one)?, PACED_STEP_BYTES)).await;
        loop {
            let job = match step.map_err(CheckpointError::Thread)?? {
                ControlFlow::Break(generation) => return Ok(generation),
                ControlFlow::Continue(job) => job,
            };
            let is_behind = self.state.core.read().unsaved().recent > self.storage.options.min_log_bytes / 4;
            if !is_behind {
                // Leaves the disk to the log for half of the time.
                tokio::time::sleep(started.elapsed()).await;
            }
            let (this, bytes) = (self.clone(), if is_behind { FAST_STEP_BYTES } else { PACED_STEP_BYTES });
            started = Instant::now();
            step = self.worker.run(move || this.advance(job, bytes)).await;
        }
    }

    fn begin(&self, merging: Merging, _one: OwnedMutexGuard<()>) -> Result<Job, CheckpointError> {
        let (mut frozen, membership) = {
            let mut core = self.state.core.write();
            (core.freeze_increment(), self.state.membership.lock().clone())
        };
        self.inject_wrong_index(&mut frozen.0);
        let sets = self.tables().as_deref().cloned().unwrap_or_default();
        Ok(Job {
            increment: Increment::begin(&self.storage, frozen, &membership, sets, merging)?,
            membership,
            _one,
        })
    }

    fn advance(&self, mut job: Job, bytes: u64) -> Result<ControlFlow<Generation, Job>, CheckpointError> {
        self.check_running()?;
        if !job.increment.step(bytes)? {
            return Ok(ControlFlow::Continue(job));
        }
        let Written { generation, sets, changes, large } = job.increment.finish()?;
        let source = self.storage.source(&sets);
        self.state.core.write().mark_saved(source);
        drop(changes);
        *self.base.lock() = Some(Arc::new(sets));
        self.record_newest(generation.clone(), job.membership);
        self.no_fallback.store(false, Ordering::Relaxed);
        self.owed.store(self.owed.load(Ordering::Relaxed).saturating_sub(1), Ordering::Relaxed);
        for batch in large.chunks(EVICTIONS_PER_LOCK) {
            batch.iter().for_each(|(version, _)| self.storage.cache.insert(version.clone()));
            let mut core = self.state.core.write();
            batch.iter().for_each(|(_, stored)| core.evict(stored));
            RwLockWriteGuard::unlock_fair(core);
        }
        Ok(ControlFlow::Break(generation))
    }

    /// Deletes the tables that a failed write left, or whose last reader has finished since the last pruning.
    pub(crate) async fn remove_leftovers(self: &Arc<Self>) -> Result<(), CheckpointError> {
        if !self.has_unused.load(Ordering::Relaxed) {
            return Ok(());
        }
        // An interrupted transfer must be left as it is. Lock first, because the holder may be a transfer that is about to fail.
        let writing = self.writing.clone().lock_owned().await;
        if self.partial().is_some() {
            return Ok(());
        }
        self.write_locked(writing, Self::remove_unused_tables).await
    }

    pub(super) fn remove_unused_tables(&self) -> Result<(), CheckpointError> {
        let mut generations = Vec::new();
        for found in self.storage.generations.list()? {
            match found.map_err(|bad| bad.error) {
                Ok(generation) => generations.push(generation),
                Err(GenerationError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
                // It may be intact, and then its tables must stay.
                Err(GenerationError::Io { .. }) => return Ok(()),
                Err(_) => {}
            }
        }
        self.has_unused.store(self.storage.remove_unused_tables(&generations)?, Ordering::Relaxed);
        let newest = self.newest().as_ref().map(rank);
        let older = generations.iter().filter(|generation| Some(rank(generation)) < newest);
        let stale = older.map(|generation| match self.storage.tables_of(generation) {
            Ok(Some(names)) => {
                let own = names.into_iter().filter(|name| !self.has_table(*name));
                own.filter_map(|name| self.storage.tables.open(name).ok()).map(|table| table.bytes()).sum()
            }
            _ => generation.bytes,
        });
        self.stale.store(if self.tables().is_some() { stale.sum() } else { 0 }, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_checkpoint_that_falls_behind_slows_the_entries_before_it_stops_them() {
        let (writing, limit) = (tokio::sync::Mutex::new(()), Duration::from_secs(60));
        let pause = async |recent| {
            let began = Instant::now();
            drop(tokio::time::timeout(limit, throttle(&writing, recent, 1000)).await);
            began.elapsed()
        };
        assert_eq!(pause(2000).await, Duration::ZERO);
        let _checkpoint = writing.lock().await;
        let pauses = [pause(1000).await, pause(1250).await, pause(1500).await];
        assert_eq!(pauses, [Duration::ZERO, MAX_THROTTLE_PAUSE / 2, limit]);
    }
}
