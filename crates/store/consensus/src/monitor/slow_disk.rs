//! Transfers leadership when the leader's disk stalls and a follower's does not.
//!
//! Heartbeats need no disk, so such a leader would keep its lease, and delay writes that the others could commit. If all
//! disks are slow, a transfer would only add an election. So a follower must have done a whole sync within the leader's
//! current one, which must then last for a further margin.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::adapter::flush_times::FlushTimes;
use crate::leader::handler::{LeaderHandler, successor};
use crate::types::status::RaftStatus;

/// The syncs that a new segment of the log adds to an operation.
const NEW_SEGMENT_SYNCS: u32 = 4;
/// A disk whose syncs take longer than this is outside the supported limit of 1 s.
const SLOWEST_SYNC: Duration = Duration::from_millis(1500);

/// Returns how much longer an operation may take on a disk that is no slower than the others.
fn new_segment_time(last_sync: Duration) -> Duration {
    if last_sync <= SLOWEST_SYNC { last_sync * NEW_SEGMENT_SYNCS } else { Duration::ZERO }
}

/// The task that transfers leadership when a log sync stalls.
pub(crate) struct SlowDiskMonitor {
    pub(crate) times: Arc<FlushTimes>,
    pub(crate) handler: LeaderHandler,
    pub(crate) status: watch::Receiver<RaftStatus>,
    /// By how much the leader's sync must outlast the follower's.
    pub(crate) margin: Duration,
}

impl SlowDiskMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        while self.status.wait_for(RaftStatus::is_leader).await.is_ok() {
            tokio::time::sleep(self.margin / 2).await;
            let Some(sync) = self.times.pending() else { continue };
            let faster = || successor(&self.handler.raft).filter(|best| best.synced > sync.last_before);
            if faster().is_none() {
                continue;
            }
            tokio::time::sleep(self.margin + new_segment_time(self.times.last_sync())).await;
            let Some(to) = faster().filter(|_| self.times.pending() == Some(sync)).map(|best| best.id) else {
                continue;
            };
            tracing::warn!(to, limit = ?self.margin, "disk write of the Raft log is stalled; transferring leadership");
            self.handler.transfer(to).await;
            // Let the election finish before trying another transfer.
            tokio::time::sleep(4 * self.margin).await;
        }
    }
}
