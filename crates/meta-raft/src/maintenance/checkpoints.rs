//! Schedules checkpoints and purges the log.
//!
//! A checkpoint is due when the log since the last one reaches `max(min_log_bytes, size of the last)`, so
//! checkpoints cost at most as much I/O as the log. It is built on a lowest-priority thread. Once it is verified,
//! openraft is notified, all but two generations are removed, and the log is purged up to the *older* of the two.
//! If the newest is later found damaged, the previous one still has every entry it needs.
//!
//! Installing a peer's checkpoint leaves one usable generation and no log before it, so a second is built at once.
//! Disk pressure also triggers checkpoints, see `reclaim`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meta_store::{Generation, Wal};
use meta_types::controls::{Control, active};
use openraft::async_runtime::WatchReceiver;
use retry_policy::Policy;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::reclaim::{Pressure, Reclaimer};
use crate::adapter::Raft;
use crate::checkpoint::store::{CheckpointError, Checkpoints, KEEP};
use crate::config::CheckpointOptions;
use crate::monitor::disk_space::DiskSpaceMonitor;
use crate::state::State;

/// Minimum interval between checks whether a checkpoint is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between measurements of a disk that is short of space.
const PRESSURE_POLL: Duration = Duration::from_millis(500);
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
    pub(crate) async fn run(mut self) {
        let mut backoff = Policy::MAINTENANCE.start_seeded(self.member_id);
        let mut reclaimer = Reclaimer {
            member_id: self.member_id,
            checkpoints: self.checkpoints.clone(),
            disk_space: self.disk_space.clone(),
            raft: self.raft.clone(),
            estimate_error: 0,
        };
        // Separate, so that the backoff after a large checkpoint failed does not delay the small one after a delete.
        let (mut checkpoint_at, mut reclaim_at) = (Instant::now(), Instant::now());
        loop {
            let pressure = reclaimer.poll().await;
            let reclaims = pressure == Pressure::Reclaimable && Instant::now() >= reclaim_at;
            if reclaims || (self.is_due() && Instant::now() >= checkpoint_at) {
                let result = if reclaims {
                    self.reclaim(&mut reclaimer).await
                } else {
                    self.checkpoint().await.map(drop)
                };
                match result {
                    Ok(()) if reclaims => backoff.reset(),
                    Ok(()) => {
                        backoff.reset();
                        continue;
                    }
                    Err(error @ CheckpointError::CorruptState) => {
                        if let Err(error) = self.checkpoints.discard_all().await {
                            tracing::error!(%error, "failed to remove the checkpoints of a corrupt state");
                        }
                        self.state.mark_failed(format!(
                            "{error}: this replica has stopped serving; restart it to rebuild its state from the log \
                             or a peer"
                        ));
                        return;
                    }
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
                () = tokio::time::sleep(PRESSURE_POLL), if pressure != Pressure::None => {}
                changed = self.applied.changed() => if changed.is_err() { return },
            }
            // Every write wakes this task, so limit the rate: checkpoints are not urgent.
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Replaces all checkpoints with new ones and purges the log up to them.
    async fn reclaim(&self, reclaimer: &mut Reclaimer) -> Result<(), CheckpointError> {
        let result = async {
            for _ in 0..KEEP {
                reclaimer.make_space().await?;
                if let Some(oldest) = self.checkpoint().await? {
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
            return applied.is_some() && self.wal.bytes_after(0) >= self.options.min_log_bytes;
        };
        if applied <= Some(newest.position.index) {
            return false;
        }
        let since = self.wal.bytes_after(newest.position.index);
        let threshold = self.options.min_log_bytes.max(newest.bytes);
        since >= threshold || (self.wal.purged().is_some() && self.checkpoints.has_no_fallback())
    }

    /// Writes a checkpoint. Returns the index up to which the log is being purged.
    async fn checkpoint(&self) -> Result<Option<u64>, CheckpointError> {
        // Injected bug: purge the log before the checkpoint that replaces it is written.
        let applied = *self.applied.borrow();
        if active(Control::PurgeBeforeVerified)
            && let Some(applied) = applied.and_then(|index| self.wal.position(index))
        {
            // A log failure stops the replica elsewhere.
            let _ = self.wal.purge(applied);
        }
        let built = self.checkpoints.build().await?;
        self.register(&built).await;
        let oldest = self.checkpoints.prune().await?;
        tracing::info!(
            index = built.position.index,
            records = built.records,
            bytes = built.bytes,
            "wrote a checkpoint"
        );
        if let Some(oldest) = oldest {
            // openraft purges no further than the checkpoint it knows of.
            let registered =
                self.raft.metrics().borrow_watched().snapshot.map_or(0, |registered| registered.index);
            let previous = self.purge_requested.swap(oldest.index.min(registered), Ordering::Relaxed);
            self.checkpoints.purge_overdue.store(previous, Ordering::Relaxed);
            // Fails only if the replica has stopped.
            let _ = self.raft.trigger().purge_log(oldest.index).await;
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
