//! Transfers leadership when the leader's disk stalls and the other disks do not.
//!
//! Heartbeats need no disk, so such a leader would keep its lease, and stop all writes once its queue is full. If all
//! disks are slow, a transfer would only add an election. The evidence is therefore a commit without the leader: a
//! quorum of followers has synced an entry in less time than the leader's current sync has taken, with a wide margin.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::adapter::log_store::FlushTimes;
use crate::leader::handler::{LeaderHandler, successor};
use crate::types::status::RaftStatus;

/// The task that transfers leadership when a log sync stalls.
pub(crate) struct SlowDiskMonitor {
    pub(crate) times: Arc<FlushTimes>,
    pub(crate) handler: LeaderHandler,
    pub(crate) status: watch::Receiver<RaftStatus>,
    /// By how much the leader's sync must outlast the followers'.
    pub(crate) margin: Duration,
}

impl SlowDiskMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        while self.status.wait_for(RaftStatus::is_leader).await.is_ok() {
            tokio::time::sleep(self.margin / 2).await;
            let committed = self.status.borrow().committed;
            let Some(overtaken) = self.times.pending().filter(|sync| committed > sync.last_before) else {
                continue;
            };
            tokio::time::sleep(self.margin).await;
            if self.times.pending() != Some(overtaken) {
                continue;
            }
            let Some(to) = successor(&self.handler.raft) else { continue };
            tracing::warn!(to, limit = ?self.margin, "disk write of the Raft log is stalled; transferring leadership");
            self.handler.transfer(to).await;
            // Let the election finish before trying another transfer.
            tokio::time::sleep(4 * self.margin).await;
        }
    }
}
