//! Provides the cheaply cloned handle through which the replica proposes, reads and observes consensus.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_clock::{Query, Verdict};
use fair_queue::Flow;
use kv_types::seams::Clock;
use kv_types::{Command, Outcome};
use parking_lot::RwLock;
use raft_storage::Wal;
use state_machine::Core;
use tokio::sync::{mpsc, oneshot, watch};

use super::Tasks;
use crate::adapter::Raft;
use crate::adapter::flush_times::{FlushTimes, SHORTEST_SYNC, SYNC_TIMES};
use crate::checkpoint::damage::DamageReport;
use crate::checkpoint::storage::TableUsage;
use crate::checkpoint::store::Checkpoints;
use crate::error::{DefragmentError, ProposeError, ReadError};
use crate::leader::clocks::ClockService;
use crate::leader::handler::successor;
use crate::leader::read_index::ReadQueue;
use crate::maintenance::defragment::DefragmentRequest;
use crate::membership::forwarder::ChangeForwarder;
use crate::monitor::disk_space::{DiskSpace, DiskSpaceMonitor};
use crate::propose::proposer::Proposer;
use crate::state::State;
use crate::state::election_hold::sync_allowance;
use crate::types::member::{ChangeError, MemberChange};
use crate::types::metrics::{Latencies, LatencyReport, PeerReport};
use crate::types::status::{MemberStatus, RaftStatus};

/// A handle to a running replica's Raft layer. [`RaftHandle::shutdown`] stops it gracefully; dropping the last clone
/// aborts it.
#[derive(Clone)]
pub struct RaftHandle {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) state: Arc<State>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) flush_times: Arc<FlushTimes>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) clocks: Arc<ClockService>,
    pub(crate) commit_times: Arc<Latencies>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) members: ChangeForwarder,
    pub(crate) disk: Arc<DiskSpaceMonitor>,
    pub(crate) defragment: mpsc::Sender<DefragmentRequest>,
    pub(crate) raft: Raft,
    pub(crate) tasks: parking_lot::Mutex<Option<Tasks>>,
}

/// Latency statistics of the log's syncs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlushReport {
    /// Number of syncs since startup.
    pub count: u64,
    /// Total duration of those syncs.
    pub total: Duration,
    /// Duration of the longest sync.
    pub max: Duration,
    /// Histogram of sync durations: up to 1 ms, 2 ms, 4 ms, ... 8192 ms, and longer.
    pub by_time: [u64; SYNC_TIMES],
}

impl FlushReport {
    /// Returns an upper bound of the longest sync since an `earlier` report, or `None` if there was no sync.
    pub fn longest_since(&self, earlier: &Self) -> Option<Duration> {
        let bucket = (0..SYNC_TIMES).rfind(|bucket| self.by_time[*bucket] > earlier.by_time[*bucket])?;
        // The last bucket has no bound, so use the overall maximum.
        Some(if bucket + 1 == SYNC_TIMES { self.max } else { SHORTEST_SYNC * (1 << bucket) })
    }

    /// Returns the buckets of [`FlushReport::by_time`] as pairs of upper bound in seconds and count.
    pub fn buckets(&self) -> [(f64, u64); SYNC_TIMES] {
        std::array::from_fn(|bucket| {
            let bound = (SHORTEST_SYNC * (1 << bucket)).as_secs_f64();
            (if bucket + 1 < SYNC_TIMES { bound } else { f64::INFINITY }, self.by_time[bucket])
        })
    }
}

impl std::fmt::Debug for RaftHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftHandle").field("status", &*self.inner.status.borrow()).finish_non_exhaustive()
    }
}

impl RaftHandle {
    /// Proposes a command and returns its outcome once this replica has applied it. Waits for a leader and retries
    /// across leader changes, for at most `timeout`. The command must have passed [`Core::validate_within`].
    ///
    /// Nothing is sent until the future is polled. Dropping the future does not cancel a command that was already sent.
    ///
    /// Flows share the capacity fairly. A command without a flow is the replica's own: it goes first, and is never rejected
    /// as overload.
    pub fn propose<'a>(
        &'a self,
        flow: Option<Flow>,
        command: &Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + Send + use<'a> {
        self.inner.proposer.propose(flow, command, timeout)
    }

    /// Waits until this replica's state includes everything that was committed when this was called.
    pub async fn read_index(&self, timeout: Duration) -> Result<(), ReadError> {
        self.inner.reads.read(self.inner.state.applied(), timeout).await
    }

    /// Compares a clock with the cluster's, through the leader.
    pub async fn compare_clocks(&self, query: Query) -> Result<Verdict, ReadError> {
        self.inner.clocks.compare(query).await
    }

    /// Changes the membership through the current leader. If the future is dropped, the change may still be applied.
    pub async fn change_members(&self, change: MemberChange, timeout: Duration) -> Result<(), ChangeError> {
        self.inner.members.change(&change, timeout).await
    }

    /// Returns the members in the applied state. Call [`read_index`](Self::read_index) first to get the latest.
    pub fn members(&self) -> Vec<MemberStatus> {
        MemberStatus::all(self.inner.state.membership.lock().membership())
    }

    /// Returns the state machine. Hold its lock only briefly, because it blocks applying entries.
    pub fn core(&self) -> Arc<RwLock<Core>> {
        self.inner.state.core.clone()
    }

    /// Subscribes to this replica's view of itself and the cluster.
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.inner.status.clone()
    }

    /// Subscribes to the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.inner.state.applied()
    }

    /// Returns latency statistics of the log's syncs.
    pub fn flush_report(&self) -> FlushReport {
        let times = &self.inner.flush_times;
        FlushReport {
            count: times.count.load(Ordering::Relaxed),
            total: Duration::from_micros(times.total_us.load(Ordering::Relaxed)),
            max: Duration::from_micros(times.max_us.load(Ordering::Relaxed)),
            by_time: std::array::from_fn(|bucket| times.by_time[bucket].load(Ordering::Relaxed)),
        }
    }

    /// Returns for how long the current write or sync of the log has run; zero if there is none.
    pub fn sync_pending_for(&self) -> Duration {
        self.inner.flush_times.pending_for(&*self.inner.clock)
    }

    /// Returns the latencies of checkpoint commits: the durable renames that publish finished checkpoints. It has no
    /// samples with [`CheckpointKind::Disk`](crate::CheckpointKind::Disk).
    pub fn commit_report(&self) -> LatencyReport {
        self.inner.commit_times.report()
    }

    /// Returns the traffic with each other member. A removed member is not listed.
    pub fn peer_reports(&self) -> Vec<PeerReport> {
        self.inner.members.peers.reports()
    }

    /// Returns the bytes written to the log since startup.
    pub fn log_bytes(&self) -> u64 {
        self.inner.flush_times.bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the checkpoint's tables and of the value cache.
    pub fn table_usage(&self) -> TableUsage {
        self.inner.checkpoints.table_usage()
    }

    /// Removes the bytes of all versions that this replica has compacted from its disk. If the future is dropped, the
    /// work may continue.
    pub async fn defragment(&self) -> Result<(), DefragmentError> {
        let (request, done) = oneshot::channel();
        self.inner.defragment.send(request).await.map_err(|_| DefragmentError::Stopped)?;
        done.await.map_err(|_| DefragmentError::Stopped)?
    }

    /// Estimates the data that [`defragment`](Self::defragment) would remove from the tables and the log.
    pub fn reclaimable_bytes(&self) -> u64 {
        let Inner { state, checkpoints, wal, .. } = &*self.inner;
        let (whole, unsaved) = {
            let core = state.core.read();
            (core.live_bytes() + core.history_bytes(), core.unsaved())
        };
        let logged = wal.bytes_after(checkpoints.newest().map_or(0, |newest| newest.position.index));
        let needed = if unsaved.is_increment { unsaved.added } else { whole };
        checkpoints.table_usage().dead + unsaved.dropped + logged.saturating_sub(needed)
    }

    /// Returns why this replica cannot store the checkpoint that it needs to catch up, while that is so.
    pub fn catch_up_error(&self) -> Option<String> {
        self.inner.checkpoints.catch_up_error()
    }

    /// Returns the damage to the checkpoint's tables and to the log, and how much of it was repaired.
    pub fn damage_report(&self) -> DamageReport {
        let mut report = self.inner.checkpoints.storage.damage.summary();
        if !self.inner.state.votes.is_open() {
            report.unrepaired += 1;
            report.description.get_or_insert("its log waits for a refill: start the other members".into());
        }
        report
    }

    /// Returns free and required space on this replica's disk, or `None` if the system does not report it.
    pub async fn disk_space(&self) -> Option<DiskSpace> {
        self.inner.disk.measure().await
    }

    /// Starts a leadership transfer to member `to`, if this replica is the leader. Watch the status for the outcome.
    /// If `to` does not take over within an election timeout, this replica campaigns again.
    pub async fn transfer_leader(&self, to: u64) {
        self.inner.members.handler.leader.transfer(to).await;
    }

    /// Transfers leadership to the most up-to-date voter, before a planned stop. Returns true once another member is
    /// the leader, and false if this replica was not the leader or the transfer timed out. On a slow disk, the timeout is
    /// longer by the time of the election's syncs.
    pub async fn hand_over(&self, timeout: Duration) -> bool {
        let Some(target) = successor(&self.inner.raft) else { return false };
        let timeout = timeout + sync_allowance(2 * self.inner.flush_times.last_sync());
        self.transfer_leader(target.id).await;
        let mut status = self.status();
        let me = status.borrow().member_id;
        let has_new_leader = status.wait_for(|status| status.leader.is_some_and(|leader| leader != me));
        matches!(tokio::time::timeout(timeout, has_new_leader).await, Ok(Ok(_)))
    }

    /// Stops Raft and all background tasks. When this returns, no more requests are served and all queued log writes
    /// are durable.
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
