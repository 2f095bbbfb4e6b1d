//! Provides the cheaply cloned handle through which the replica proposes, reads and observes consensus.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meta_core::Core;
use meta_store::Wal;
use meta_types::{Command, LeaseStamp, Outcome};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::Tasks;
use crate::adapter::Raft;
use crate::adapter::log_store::{FlushTimes, SHORTEST_SYNC, SYNC_TIMES};
use crate::checkpoint::store::Checkpoints;
use crate::error::{ProposeError, ReadError};
use crate::leader::handler::successor;
use crate::leader::read_index::ReadQueue;
use crate::membership::forwarder::ChangeForwarder;
use crate::monitor::disk_space::{DiskSpace, DiskSpaceMonitor};
use crate::propose::proposer::Proposer;
use crate::state::State;
use crate::state::lease_clock::LeaseClock;
use crate::types::member::{ChangeError, MemberChange};
use crate::types::status::{MemberStatus, RaftStatus};

/// The handle of a running replica's Raft part. [`RaftHandle::shutdown`] stops it in order; dropping the last one
/// cuts it off.
#[derive(Clone)]
pub struct RaftHandle {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) state: Arc<State>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) lease_clock: Arc<LeaseClock>,
    pub(crate) flush_times: Arc<FlushTimes>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) members: ChangeForwarder,
    pub(crate) disk: Arc<DiskSpaceMonitor>,
    pub(crate) raft: Raft,
    pub(crate) tasks: parking_lot::Mutex<Option<Tasks>>,
}

/// How long the log's syncs took.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlushReport {
    /// Syncs since the start.
    pub count: u64,
    /// All of them together.
    pub total: Duration,
    /// The longest.
    pub max: Duration,
    /// Syncs by how long they took: up to 1 ms, 2 ms, 4 ms, ... 8192 ms, and longer.
    pub by_time: [u64; SYNC_TIMES],
}

impl FlushReport {
    /// About how long the longest took of those since an `earlier` report; none if there were none.
    pub fn longest_since(&self, earlier: &Self) -> Option<Duration> {
        let place = (0..SYNC_TIMES).rfind(|place| self.by_time[*place] > earlier.by_time[*place])?;
        // Those beyond the last bound took as long as the longest of all.
        Some(if place + 1 == SYNC_TIMES { self.max } else { SHORTEST_SYNC * (1 << place) })
    }

    /// The bounds of [`FlushReport::by_time`] in seconds, each with its syncs.
    pub fn buckets(&self) -> [(f64, u64); SYNC_TIMES] {
        std::array::from_fn(|place| {
            let bound = (SHORTEST_SYNC * (1 << place)).as_secs_f64();
            (if place + 1 < SYNC_TIMES { bound } else { f64::INFINITY }, self.by_time[place])
        })
    }
}

impl std::fmt::Debug for RaftHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftHandle").field("status", &*self.inner.status.borrow()).finish_non_exhaustive()
    }
}

impl RaftHandle {
    /// Proposes a command and returns what became of it, as applied by this replica. Waits for a leader, and tries
    /// again what a change of leaders lost, for at most `timeout`. The command must have passed
    /// [`Core::validate`]. Begins when it is first polled; dropping the future gives up waiting, not the command.
    pub fn propose<'a>(
        &'a self,
        command: &Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + Send + use<'a> {
        self.inner.proposer.propose(command, timeout)
    }

    /// Returns once this replica's state shows everything that was committed when this was called.
    pub async fn read_index(&self, timeout: Duration) -> Result<(), ReadError> {
        self.inner.reads.read(self.inner.state.applied(), timeout).await
    }

    /// Changes the membership, through whoever leads. The future may be dropped; the change may still be made then.
    pub async fn change_members(&self, change: MemberChange, timeout: Duration) -> Result<(), ChangeError> {
        self.inner.members.change(&change, timeout).await
    }

    /// The members as this replica's state has them: after [`read_index`](Self::read_index), the newest ones.
    pub fn members(&self) -> Vec<MemberStatus> {
        MemberStatus::all(self.inner.state.membership.lock().membership())
    }

    /// The state. Hold the lock for short steps only: applying waits for it.
    pub fn core(&self) -> Arc<RwLock<Core>> {
        self.inner.state.core.clone()
    }

    /// Follows this replica's view of itself and the cluster.
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.inner.status.clone()
    }

    /// Follows the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.inner.state.applied()
    }

    /// Lease time as this leader would stamp it now, with its term; none if this replica does not lead or has not
    /// applied an entry of its term yet.
    pub fn lease_stamp(&self) -> Option<LeaseStamp> {
        let leader = self.inner.raft.as_leader().ok()?;
        self.inner.lease_clock.stamp(leader.term())
    }

    /// How long the log's syncs took.
    pub fn flush_report(&self) -> FlushReport {
        let times = &self.inner.flush_times;
        FlushReport {
            count: times.count.load(Ordering::Relaxed),
            total: Duration::from_micros(times.total_us.load(Ordering::Relaxed)),
            max: Duration::from_micros(times.max_us.load(Ordering::Relaxed)),
            by_time: std::array::from_fn(|place| times.by_time[place].load(Ordering::Relaxed)),
        }
    }

    /// Bytes written to the log since the start.
    pub fn log_bytes(&self) -> u64 {
        self.inner.flush_times.bytes.load(Ordering::Relaxed)
    }

    /// Free and required space on this replica's disk, or `None` if the system does not report it.
    pub async fn disk_space(&self) -> Option<DiskSpace> {
        self.inner.disk.measure().await
    }

    /// Asks the leader, if this replica is it, to hand over to a member. Watch the status for the outcome.
    pub async fn transfer_leader(&self, to: u64) {
        // Refused only by a replica that has stopped.
        let _ = self.inner.raft.trigger().transfer_leader(to).await;
    }

    /// Hands leadership to the member that is closest behind, before a planned stop. True once another leads; false
    /// if this replica did not lead, or nobody took over in time.
    pub async fn hand_over(&self, timeout: Duration) -> bool {
        let Some(to) = successor(&self.inner.raft) else { return false };
        self.transfer_leader(to).await;
        let mut status = self.status();
        let me = status.borrow().member_id;
        let taken = status.wait_for(|status| status.leader.is_some_and(|leader| leader != me));
        matches!(tokio::time::timeout(timeout, taken).await, Ok(Ok(_)))
    }

    /// Stops: nothing is served, proposed or answered any more when this returns, and what was queued for the disk
    /// is there.
    pub async fn shutdown(&self) {
        self.inner.proposer.close();
        self.inner.reads.close();
        let tasks = self.inner.tasks.lock().take();
        if let Some(tasks) = tasks {
            tasks.stop(&self.inner.raft).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_sync_between_two_reports() {
        let report = |by_time: [u64; SYNC_TIMES]| FlushReport {
            count: by_time.iter().sum(),
            total: Duration::ZERO,
            max: Duration::from_secs(60),
            by_time,
        };
        let mut syncs = [0; SYNC_TIMES];
        (syncs[0], syncs[9]) = (7, 1);
        let earlier = report(syncs);
        assert_eq!(earlier.longest_since(&earlier), None);
        (syncs[0], syncs[6]) = (9, 1);
        assert_eq!(report(syncs).longest_since(&earlier), Some(Duration::from_millis(64)));
        syncs[SYNC_TIMES - 1] = 1;
        assert_eq!(report(syncs).longest_since(&earlier), Some(Duration::from_secs(60)));
    }
}
