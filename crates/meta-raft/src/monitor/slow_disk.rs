//! Transfers leadership when the leader's disk stalls.
//!
//! Heartbeats need no disk, so such a leader would keep its lease and delay writes that the others could commit.

use std::sync::Arc;
use std::time::Duration;

use meta_types::seams::Clock;
use tokio::sync::watch;

use crate::adapter::Raft;
use crate::adapter::log_store::FlushTimes;
use crate::leader::handler::successor;
use crate::types::status::RaftStatus;

/// The task that transfers leadership when a log sync stalls.
pub(crate) struct SlowDiskMonitor {
    pub(crate) times: Arc<FlushTimes>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) raft: Raft,
    pub(crate) status: watch::Receiver<RaftStatus>,
    /// A disk operation that takes longer than this triggers the transfer.
    pub(crate) limit: Duration,
}

impl SlowDiskMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        while self.status.wait_for(RaftStatus::is_leader).await.is_ok() {
            tokio::time::sleep(self.limit / 2).await;
            if self.times.pending_for(&*self.clock) <= self.limit {
                continue;
            }
            let Some(to) = successor(&self.raft) else { continue };
            tracing::warn!(to, limit = ?self.limit, "disk write of the Raft log is stalled; transferring leadership");
            if self.raft.trigger().transfer_leader(to).await.is_err() {
                return;
            }
            // Let the election finish before trying another transfer.
            tokio::time::sleep(4 * self.limit).await;
        }
    }
}
