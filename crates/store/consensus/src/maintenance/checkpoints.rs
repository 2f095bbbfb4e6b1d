//! Schedules checkpoints and purges the log.
//!
//! A checkpoint is due when the log since the last one reaches `max(min_log_bytes, size of the last generation)`, so
//! generations cost at most as much I/O as the log. Each replica shortens each interval by a different amount, so that
//! they do not all write at once. Once a checkpoint is verified, openraft is notified, all but two generations are
//! removed, and the log is purged up to the *older* of the two.
//! If the newest is later found damaged, the previous one still has every entry it needs.
//!
//! Installing a peer's checkpoint leaves one usable generation and no log before it, so a second is built at once.
//! Checkpoints also free the space of compacted versions, so enough of those trigger one in an idle store. For disk
//! pressure, see `reclaim`. The same task serves requests to `defragment`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_types::controls::{Control, active};
use openraft::async_runtime::WatchReceiver;
use raft_storage::{Generation, Wal};
use retry_policy::Policy;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use super::defragment::DefragmentRequest;
use super::reclaim::{Pressure, Reclaimer};
use crate::adapter::Raft;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::increment::Merging;
use crate::checkpoint::store::{Checkpoints, KEEP};
use crate::config::CheckpointOptions;
use crate::error::DefragmentError;
use crate::monitor::disk_space::DiskSpaceMonitor;
use crate::state::State;

/// Minimum interval between checks whether a checkpoint is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between measurements of a disk that is short of space.
const PRESSURE_POLL: Duration = Duration::from_millis(500);
/// Interval between checks in an idle store, and the pause between checkpoints that only free space.
const IDLE_POLL: Duration = Duration::from_secs(2);
/// How many intervals of log are kept at most for a member that was sent a checkpoint.
const INTERVALS_FOR_RECEIVERS: u64 = 16;
/// How long to wait for openraft to register a new checkpoint.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// The task that builds checkpoints and purges the log.
pub(crate) struct CheckpointScheduler {
    pub(crate) member_id: u64,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) grown: Arc<Notify>,
    pub(crate) applied: watch::Receiver<Option<u64>>,
    pub(crate) state: Arc<State>,
    pub(crate) raft: Raft,
    pub(crate) disk_space: Arc<DiskSpaceMonitor>,
    pub(crate) options: CheckpointOptions,
    /// The index up to which openraft was last asked to purge.
    pub(crate) purge_requested: AtomicU64,
}

impl CheckpointScheduler {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self, mut requests: mpsc::Receiver<DefragmentRequest>) {
        let mut backoff = Policy::MAINTENANCE.start_seeded(self.member_id);
        let mut reclaimer = self.reclaimer();
        let mut waiting = Vec::new();
        // Separate, so that the backoff after a large checkpoint failed does not delay the small one after a delete.
        let (mut checkpoint_at, mut reclaim_at) = (Instant::now(), Instant::now());
        // When the last checkpoint ended, and the garbage before it. If that is unchanged, another one would not help.
        let (mut ended, mut garbage_before) = (Instant::now(), 0);
        let started_at = *self.applied.borrow();
        loop {
            waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            if !waiting.is_empty()
                && let Err(DefragmentError::CorruptState) =
                    self.defragment(&mut reclaimer, std::mem::take(&mut waiting)).await
            {
                return self.fail_on_corrupt_state().await;
            }
            let pressure = reclaimer.poll().await;
            // Until the replica has caught up, tables that no checkpoint refers to may shorten a transfer.
            if (pressure != Pressure::None || *self.applied.borrow() != started_at)
                && let Err(error) = self.checkpoints.remove_leftovers().await
            {
                tracing::warn!(%error, "failed to remove unused checkpoint files");
            }
            let garbage = self.checkpoints.garbage(Merging::NORMAL);
            let is_worthwhile = garbage >= self.options.min_log_bytes / 4 && garbage != garbage_before;
            let is_due = self.is_due() || (is_worthwhile && ended.elapsed() >= IDLE_POLL);
            let reclaims = pressure == Pressure::Reclaimable && Instant::now() >= reclaim_at;
            if reclaims || (is_due && Instant::now() >= checkpoint_at) {
                let result = if reclaims {
                    self.reclaim(&mut reclaimer).await
                } else {
                    self.checkpoint(Merging::NORMAL).await.map(drop)
                };
                (ended, garbage_before) = (Instant::now(), garbage);
                match result {
                    Ok(()) if reclaims => backoff.reset(),
                    Ok(()) => {
                        backoff.reset();
                        continue;
                    }
                    Err(CheckpointError::CorruptState) => return self.fail_on_corrupt_state().await,
                    Err(error) if reclaims => {
                        tracing::warn!(%error, "failed to reclaim disk space; delete and compact more keys, or enlarge the disk");
                        reclaim_at = Instant::now() + backoff.next_delay();
                    }
                    // This frees space only once. If the retry fails too, other files fill the disk.
                    Err(_) if self.free_disk_space().await => continue,
                    Err(error) => {
                        tracing::error!(%error, "failed to write a checkpoint; the Raft log grows until one succeeds");
                        checkpoint_at = Instant::now() + backoff.next_delay();
                    }
                }
            }
            tokio::select! {
                () = self.grown.notified() => {}
                // Poll: a compaction frees memory after its entry is applied, and other files change at any time.
                () = tokio::time::sleep(if pressure == Pressure::None { IDLE_POLL } else { PRESSURE_POLL }) => {}
                changed = self.applied.changed() => if changed.is_err() { return },
                Some(request) = requests.recv() => waiting.push(request),
            }
            // Every write wakes this task, so limit the rate: checkpoints are not urgent.
            tokio::time::sleep(if waiting.is_empty() { CHECK_INTERVAL } else { Duration::ZERO }).await;
        }
    }

    fn reclaimer(&self) -> Reclaimer {
        Reclaimer {
            member_id: self.member_id,
            checkpoints: self.checkpoints.clone(),
            disk_space: self.disk_space.clone(),
            raft: self.raft.clone(),
            estimate_error: 0,
            garbage_left: 0,
        }
    }

    async fn fail_on_corrupt_state(&self) {
        if let Err(error) = self.checkpoints.discard_all().await {
            tracing::error!(%error, "failed to remove the checkpoints of a corrupt state");
        }
        let error = CheckpointError::CorruptState;
        self.state.mark_failed(format!(
            "{error}: this replica has stopped serving; restart it to rebuild its state from the log or a peer"
        ));
    }

    /// Replaces all checkpoints with new ones and purges the log up to them.
    pub(super) async fn reclaim(&self, reclaimer: &mut Reclaimer) -> Result<(), CheckpointError> {
        let result = async {
            for _ in 0..KEEP {
                reclaimer.make_space().await?;
                if let Some(oldest) = self.checkpoint(Merging::EAGER).await? {
                    reclaimer.purge(oldest).await;
                }
            }
            Ok(())
        }
        .await;
        reclaimer.finish(result.is_ok()).await;
        result
    }

    /// Removes the older checkpoint if the disk is full: the newest one and the log after it suffice for recovery.
    /// Returns true if it removed one.
    async fn free_disk_space(&self) -> bool {
        let space = self.disk_space.usage().await.map(|usage| usage.data_space());
        let short = space.is_some_and(|space| space.free < space.needed);
        if !short || !matches!(self.checkpoints.remove_older().await, Ok(removed) if removed > 0) {
            return false;
        }
        tracing::warn!("disk is full; removed the older checkpoint to free space for the next one");
        true
    }

    fn is_due(&self) -> bool {
        let newest = self.checkpoints.newest();
        let applied = *self.applied.borrow();
        let Some(newest) = newest else {
            return applied.is_some() && self.wal.bytes_after(0) >= self.interval(0);
        };
        if self.checkpoints.is_owed() {
            return true;
        }
        if applied <= Some(newest.position.index) {
            return false;
        }
        // Deletes, and puts that keep a value, write more than they log. They take memory until a checkpoint.
        let unsaved = self.state.core.read().unsaved();
        let since = self.wal.bytes_after(newest.position.index).max(unsaved.added.max(unsaved.recent) / 2);
        let threshold = self.interval(newest.number).max(newest.bytes);
        since >= threshold || (self.wal.purged().is_some() && self.checkpoints.has_no_fallback())
    }

    /// Returns the log growth after generation `number` that makes the next one due: 75 to 100% of the option.
    fn interval(&self, number: u64) -> u64 {
        let mixed = (self.member_id ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56;
        self.options.min_log_bytes - self.options.min_log_bytes / 1024 * mixed
    }

    /// Lowers `index` so that the members that were sent a checkpoint can continue from the log. Under a steady load,
    /// one whose transfer takes longer than an interval would otherwise need the next checkpoint, and the next.
    fn keep_for_receivers(&self, index: u64) -> u64 {
        let replication = self.raft.metrics().borrow_watched().replication.clone().unwrap_or_default();
        let mut receivers = self.checkpoints.receivers.lock();
        receivers.retain(|member, needed| {
            let Some(matched) = replication.get(member).map(|matched| matched.map_or(0, |id| id.index))
            else {
                return false;
            };
            *needed = matched.max(*needed);
            let has_caught_up = matched >= index.max(*needed);
            !has_caught_up
                && self.wal.bytes_after(*needed) / INTERVALS_FOR_RECEIVERS <= self.options.min_log_bytes
        });
        receivers.values().copied().fold(index, u64::min)
    }

    /// Returns the highest index up to `index` after which the log has half an interval. Checkpoints that only free
    /// space follow each other closely, and must not leave a follower that lags a little without its entries.
    fn purge_point(&self, index: u64) -> Option<u64> {
        let keeps_enough = |index| self.wal.bytes_after(index) >= self.options.min_log_bytes / 2;
        let (mut low, mut high) = (self.wal.first_index().filter(|first| keeps_enough(*first))?, index);
        while low < high {
            let middle = (low + high).div_ceil(2);
            (low, high) = if keeps_enough(middle) { (middle, high) } else { (low, middle - 1) };
        }
        Some(high)
    }

    /// Writes a checkpoint, which merges tables of which one part in `one_in` is dead. Returns the index up to which the
    /// log can be purged.
    pub(super) async fn checkpoint(&self, one_in: u64) -> Result<Option<u64>, CheckpointError> {
        // Injected bug: purge the log before the checkpoint that replaces it is written.
        let applied = *self.applied.borrow();
        if active(Control::PurgeBeforeVerified)
            && let Some(applied) = applied.and_then(|index| self.wal.position(index))
        {
            // A log failure stops the replica elsewhere.
            let _ = self.wal.purge(applied);
        }
        let usage = self.disk_space.usage().await;
        let max_bytes =
            usage.map_or(u64::MAX, |usage| usage.unallocated.saturating_sub(usage.needed_to_write()));
        let built = self.checkpoints.build_merging(Merging { one_in, max_bytes }).await?;
        self.register(&built).await;
        let oldest = self.checkpoints.prune().await?;
        tracing::info!(
            index = built.position.index,
            records = built.records,
            bytes = built.bytes,
            "wrote a checkpoint"
        );
        if let Some(index) = oldest.and_then(|oldest| self.purge_point(self.keep_for_receivers(oldest.index)))
        {
            // openraft purges no further than the checkpoint it knows of.
            let registered =
                self.raft.metrics().borrow_watched().snapshot.map_or(0, |registered| registered.index);
            let previous = self.purge_requested.swap(index.min(registered), Ordering::Relaxed);
            self.checkpoints.purge_overdue.store(previous, Ordering::Relaxed);
            // Fails only if the replica has stopped.
            let _ = self.raft.trigger().purge_log(index).await;
        }
        Ok(oldest.map(|oldest| oldest.index))
    }

    /// Registers a new checkpoint with openraft, which purges nothing beyond the newest one that it knows.
    async fn register(&self, built: &Generation) {
        let mut metrics = self.raft.metrics();
        let _ = self.raft.trigger().snapshot().await;
        let noticed = async {
            while metrics
                .borrow_watched()
                .snapshot
                .is_none_or(|registered| registered.index < built.position.index)
            {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        if tokio::time::timeout(REGISTER_TIMEOUT, noticed).await.is_err() {
            tracing::warn!(
                "timed out waiting for Raft to register a checkpoint; log purge is postponed to the next one"
            );
        }
    }
}
