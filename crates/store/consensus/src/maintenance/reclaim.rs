//! Frees disk space when the disk is short of it.
//!
//! Checkpoints are normally triggered by log growth, and a full disk rejects the puts that make the log grow. So
//! under disk pressure the scheduler writes two checkpoints of the current state, provided that they are smaller than
//! the files and log segments that they replace. It takes two because the log is purged up to the older one, which
//! also keeps its tables. These checkpoints merge tables with less dead space than others do.
//!
//! Readers of old checkpoints have to release their files meanwhile: see `checkpoint::readers`.
//!
//! If a checkpoint does not fit, space comes from these sources, in this order:
//!
//! 1. The log's spare files.
//! 2. The log's reserve, which is restored afterwards.
//! 3. The older checkpoint and the log up to the newest one, which is verified first.
//!
//! After every step the disk holds a verified checkpoint and the log after it, or the whole log.
//!
//! If the log is on another file system, its files free no space for a checkpoint, and the data directory has a reserve
//! of its own. A shortage on the log's file system is relieved by any checkpoints, whatever their size.

use std::sync::Arc;
use std::time::Duration;

use kv_types::{Alarm, AlarmKind};
use raft_storage::{Generation, Wal};

use crate::adapter::Raft;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::increment::Merging;
use crate::checkpoint::store::{Checkpoints, KEEP};
use crate::monitor::checkpoint_reserve::CheckpointReserve;
use crate::monitor::disk_space::{DiskSpace, DiskSpaceMonitor, DiskUsage};
use crate::seams::workers::blocking;

/// Interval between checks whether a purge has removed its segments.
const PURGE_POLL: Duration = Duration::from_millis(20);
/// Checks before a purge counts as postponed: a leader purges no entries that it is still replicating.
const PURGE_POLLS: u32 = 100;

/// Whether the disk is short of space, and whether new checkpoints would help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pressure {
    None,
    /// Space is short, and only deletes and a compaction, or the operator, can free more.
    Short,
    /// Space is short, and new checkpoints would free some.
    Reclaimable,
}

/// Decides when checkpoints are written to free space, and makes space for them.
pub(super) struct Reclaimer {
    pub(super) member_id: u64,
    pub(super) checkpoints: Arc<Checkpoints>,
    pub(super) disk_space: Arc<DiskSpaceMonitor>,
    pub(super) raft: Raft,
    /// The gain that was still predicted after the last run. It is the estimate's error and must not trigger another.
    pub(super) estimate_error: u64,
    /// The dead space in tables after the last run.
    pub(super) garbage_left: u64,
}

impl Reclaimer {
    /// Measures the disk. Under pressure it first frees what needs no new checkpoint.
    pub(super) async fn poll(&self) -> Pressure {
        let Some(usage) = self.disk_space.usage().await else { return Pressure::None };
        let space = usage.space();
        if usage.log.spare_bytes > 0 && usage.log_unallocated() < space.needed {
            self.with_log(Wal::release_spares).await;
        }
        self.restore_checkpoint_reserve(&usage).await;
        let alarm = Alarm { member: self.member_id, kind: AlarmKind::DiskFull };
        let alarmed = self.disk_space.state.core.read().alarms().contains(&alarm);
        if !alarmed && space.free >= space.needed {
            return Pressure::None;
        }
        if let Err(error) = self.checkpoints.release_readers().await {
            tracing::debug!(%error, "failed to release the files of old checkpoints");
        }
        let stored = self.checkpoints.stored().await;
        // A restart forgets a purge that was postponed.
        if let Some(older) = stored.get(KEEP - 1).filter(|older| covered_log(&usage, older) > 0) {
            let _ = self.raft.trigger().purge_log(older.position.index).await;
        }
        if self.would_free_space(&usage, &stored) { Pressure::Reclaimable } else { Pressure::Short }
    }

    /// True if replacing the stored checkpoints with new ones, and purging the log up to them, frees space where it
    /// is short.
    fn would_free_space(&self, usage: &DiskUsage, stored: &[Generation]) -> bool {
        let Some(applied) = *self.disk_space.state.applied().borrow() else { return false };
        let scheduled = stored.get(KEEP - 1).map_or(0, |older| covered_log(usage, older));
        let log = usage.log.freed_by_purge(applied).saturating_sub(scheduled);
        let min_gain = self.estimate_error + (usage.segment / 64).max(usage.checkpoint / 16);
        let replaced = self.checkpoints.garbage(Merging::EAGER);
        let gains = |freed: u64| freed.saturating_sub(usage.checkpoint) > min_gain;
        match usage.log_space().map(DiskSpace::is_low) {
            None => gains(log + replaced),
            Some(is_low) => (is_low && log > 0) || (usage.data_space().is_low() && gains(replaced)),
        }
    }

    /// Makes space for one checkpoint. Gives up nothing if all sources together are too small.
    pub(super) async fn make_space(&self) -> Result<(), CheckpointError> {
        self.make_space_with(0).await
    }

    /// The same for a checkpoint that also copies `merged` bytes.
    pub(super) async fn make_space_with(&self, merged: u64) -> Result<(), CheckpointError> {
        self.with_log(Wal::release_spares).await;
        let Some(usage) = self.disk_space.usage().await else { return Ok(()) };
        let needed = usage.needed_to_write() + merged;
        if usage.unallocated >= needed {
            return Ok(());
        }
        let reserve = match usage.split {
            Some(split) => split.reserve,
            None if usage.log.writable_bytes > usage.segment / 64 => usage.log.reserve_bytes,
            // A log that is about to start a segment needs its reserve.
            None => 0,
        };
        if usage.unallocated + reserve < needed {
            let stored = self.checkpoints.stored().await;
            let log = |newest| if usage.split.is_some() { 0 } else { covered_log(&usage, newest) };
            let redundant = stored
                .split_first()
                .map_or(0, |(newest, older)| log(newest) + bytes(older).max(self.checkpoints.stale_bytes()));
            let available = usage.unallocated + reserve + redundant;
            if available < needed {
                return Err(CheckpointError::NoSpace { needed, available });
            }
            self.checkpoints.remove_older().await?;
            tracing::warn!("disk is full; keeping only the newest checkpoint until the next one is written");
            if let Some(newest) = self.checkpoints.newest() {
                self.purge(newest.position.index).await;
            }
        }
        if reserve > 0 && self.disk_space.usage().await.is_some_and(|usage| usage.unallocated < needed) {
            match usage.split {
                Some(_) => self.with_checkpoint_reserve(CheckpointReserve::release).await,
                None => self.with_log(Wal::release_reserve).await,
            }
        }
        Ok(())
    }

    /// Purges the log up to `index`, waits a bounded time for its segments to go, and deletes their files. Returns false
    /// if the purge is postponed.
    pub(super) async fn purge(&self, index: u64) -> bool {
        // Fails only if the replica has stopped.
        let _ = self.raft.trigger().purge_log(index).await;
        let mut is_purged = false;
        for _ in 0..PURGE_POLLS {
            let wal = self.disk_space.wal.clone();
            let left = blocking(&*self.disk_space.workers, move || wal.usage().freed_by_purge(index)).await;
            is_purged = left.is_ok_and(|bytes| bytes == 0);
            if is_purged {
                break;
            }
            tokio::time::sleep(PURGE_POLL).await;
        }
        self.with_log(Wal::release_spares).await;
        is_purged
    }

    /// Ends a run: restores the reserves and, if the run `succeeded`, logs the result.
    pub(super) async fn finish(&mut self, succeeded: bool) {
        let Some(usage) = self.disk_space.usage().await else { return };
        if usage.log_unallocated() >= usage.segment {
            self.with_log(Wal::restore_reserve).await;
        }
        self.restore_checkpoint_reserve(&usage).await;
        if succeeded {
            let garbage = self.checkpoints.garbage(Merging::EAGER);
            // A run merges only so much. Runs continue until one finds no space to merge anything.
            self.estimate_error = if garbage == self.garbage_left { garbage } else { 0 };
            self.garbage_left = garbage;
            let space = usage.space();
            tracing::info!(free = space.free, needed = space.needed, "reclaimed disk space");
        }
    }

    /// Allocates the data directory's own reserve, if it needs one and has space for it.
    async fn restore_checkpoint_reserve(&self, usage: &DiskUsage) {
        if usage.split.is_some_and(|split| split.reserve < usage.segment)
            && usage.unallocated >= usage.segment
        {
            self.with_checkpoint_reserve(CheckpointReserve::allocate).await;
        }
    }

    async fn with_checkpoint_reserve(&self, work: fn(&CheckpointReserve)) {
        let reserve = self.disk_space.checkpoint_reserve();
        // Fails only if the replica is stopping.
        let _ = blocking(&*self.disk_space.workers, move || work(&reserve)).await;
    }

    /// Runs `work` off the runtime's threads: it waits for the log's current sync.
    async fn with_log(&self, work: fn(&Wal)) {
        let wal = self.disk_space.wal.clone();
        // Fails only if the replica is stopping.
        let _ = blocking(&*self.disk_space.workers, move || work(&wal)).await;
    }
}

/// Size of the log segments whose entries are all in `checkpoint`.
fn covered_log(usage: &DiskUsage, checkpoint: &Generation) -> u64 {
    usage.log.freed_by_purge(checkpoint.position.index)
}

fn bytes(generations: &[Generation]) -> u64 {
    generations.iter().map(|generation| generation.bytes).sum()
}
