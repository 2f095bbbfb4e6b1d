//! Removes the bytes of all compacted versions from this replica's disk, on request and while it serves.
//!
//! 1. The state frees its compacted versions.
//! 2. The log starts a new segment, and the replica applies the entries of the earlier ones.
//! 3. Checkpoints rewrite every table that has a dead record. One more replaces the last that refers to such a table.
//! 4. The log is purged up to the older checkpoint, which deletes the earlier segments.
//! 5. Readers release the old tables, which are then deleted.
//!
//! These are ordinary checkpoints and purges, so a crash or an error at any step leaves a recoverable replica.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::checkpoints::CheckpointScheduler;
use super::reclaim::Reclaimer;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::increment::Merging;
use crate::error::DefragmentError;
use crate::seams::workers::blocking;

/// Requests that share the next run. Further ones wait to be queued.
pub(crate) const MAX_QUEUED_REQUESTS: usize = 64;
/// Compacted events that are freed under one lock of the state, and the pause after each such step.
const SWEEP_EVENTS: usize = 250;
const SWEEP_PAUSE: Duration = Duration::from_millis(1);
/// Timeout of each step that waits for other members or for reads in progress.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks whether reads have ended.
const READER_POLL: Duration = Duration::from_millis(50);
/// Checkpoints in a row that may rewrite no table. The space of a rewritten table is free only after the next one.
const MAX_STALLS: u32 = 3;
/// On a disk that is short of space, the new segment has 1/N of the usual size.
const SMALL_SEGMENT: u64 = 16;

/// A request to defragment, which receives the outcome.
pub(crate) type DefragmentRequest = oneshot::Sender<Result<(), DefragmentError>>;

impl From<CheckpointError> for DefragmentError {
    fn from(error: CheckpointError) -> Self {
        match error {
            CheckpointError::Stopping => Self::Stopped,
            CheckpointError::CorruptState => Self::CorruptState,
            error if error.is_out_of_space() => Self::NoSpace(error.to_string()),
            error => Self::Failed(error.to_string()),
        }
    }
}

impl CheckpointScheduler {
    /// Defragments once for all `requests`. It continues if their clients stop waiting.
    pub(super) async fn defragment(
        &self,
        reclaimer: &mut Reclaimer,
        requests: Vec<DefragmentRequest>,
    ) -> Result<(), DefragmentError> {
        let started = Instant::now();
        let result = self.erase_compacted(reclaimer).await;
        reclaimer.finish(false).await;
        match &result {
            Ok(()) => tracing::info!(took = ?started.elapsed(), "defragmented the data directory"),
            Err(error) => tracing::warn!(%error, "failed to defragment the data directory"),
        }
        requests.into_iter().for_each(|request| drop(request.send(result.clone())));
        result
    }

    async fn erase_compacted(&self, reclaimer: &mut Reclaimer) -> Result<(), DefragmentError> {
        while !self.state.core.write().sweep(SWEEP_EVENTS) {
            tokio::time::sleep(SWEEP_PAUSE).await;
        }
        let last = self.roll_log(reclaimer).await?;
        let mut applied = self.applied.clone();
        let reached = async { applied.wait_for(|applied| *applied >= Some(last)).await.is_ok() };
        if !tokio::time::timeout(STEP_TIMEOUT, reached).await.unwrap_or(false) {
            return Err(DefragmentError::Timeout("a quorum to commit the end of the log"));
        }
        self.rewrite_tables(reclaimer).await?;
        reclaimer.make_space().await?;
        self.checkpoint(Merging::NORMAL).await?;
        self.checkpoints.remove_damaged().await?;

        let deadline = Instant::now() + STEP_TIMEOUT;
        while !reclaimer.purge(last).await {
            // Followers that still read these entries get a checkpoint instead.
            self.checkpoints.purge_overdue.fetch_max(last, Ordering::Relaxed);
            if Instant::now() >= deadline {
                return Err(DefragmentError::Timeout("followers to stop reading the old log"));
            }
        }
        let deadline = Instant::now() + STEP_TIMEOUT;
        while !self.checkpoints.release_readers().await? {
            if Instant::now() >= deadline {
                return Err(DefragmentError::Timeout("reads or a checkpoint transfer to release old files"));
            }
            tokio::time::sleep(READER_POLL).await;
        }
        Ok(())
    }

    /// Starts a new log segment, and returns an index at or after the last entry of the earlier ones.
    async fn roll_log(&self, reclaimer: &mut Reclaimer) -> Result<u64, DefragmentError> {
        let mut segment_bytes = self.disk_space.segment_bytes;
        // Both segments exist until the purge, which must not raise the NOSPACE alarm.
        let space = self.disk_space.measure().await;
        if space.is_some_and(|space| space.free < space.needed + 2 * segment_bytes) {
            segment_bytes /= SMALL_SEGMENT;
        }
        if space.is_some_and(|space| space.is_low()) {
            self.checkpoints.release_readers().await?;
            self.reclaim(reclaimer).await?;
        }
        let wal = self.wal.clone();
        let rolled = blocking(&*self.disk_space.workers, move || wal.roll_over(segment_bytes)).await;
        match rolled.map_err(|_| DefragmentError::Stopped)? {
            Ok(true) => Ok(self.wal.last().map_or(0, |last| last.index)),
            Ok(false) => {
                Err(DefragmentError::NoSpace(format!("a new log segment needs {segment_bytes} bytes")))
            }
            Err(error) => Err(DefragmentError::Failed(error.to_string())),
        }
    }

    /// Writes checkpoints until the newest has none of the records that are compacted by now.
    async fn rewrite_tables(&self, reclaimer: &Reclaimer) -> Result<(), CheckpointError> {
        reclaimer.make_space().await?;
        self.checkpoint(Merging::ALL).await?;
        // Later compactions are ignored, or a busy store would never finish.
        let mut left = self.checkpoints.fragmented_tables();
        let mut stalls = 0;
        while let Some(smallest) = left.iter().map(|(_, live_bytes)| *live_bytes).min() {
            self.checkpoints.release_readers().await?;
            reclaimer.make_space_with(if stalls > 0 { smallest } else { 0 }).await?;
            self.checkpoint(Merging::ALL).await?;
            let before = left.len();
            left.retain(|(name, _)| self.checkpoints.has_table(*name));
            stalls = if left.len() < before { 0 } else { stalls + 1 };
            if stalls > MAX_STALLS {
                self.checkpoints.check_undamaged(left.iter().map(|(name, _)| *name))?;
                let available = self.disk_space.usage().await.map_or(0, |usage| usage.unallocated);
                return Err(CheckpointError::NoSpace { needed: smallest, available });
            }
        }
        Ok(())
    }
}
