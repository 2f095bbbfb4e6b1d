//! Defines the operations that handlers need from consensus, without exposing openraft or the log.

use std::time::Duration;

use cluster_clock::{Query, Verdict};
use consensus::{
    ChangeError, DamageReport, DefragmentError, DiskSpace, FlushReport, LatencyReport, MemberChange,
    MemberStatus, PeerReport, ProposeError, RaftHandle, ReadError, TableUsage,
};
use fair_queue::Flow;
use futures_util::future::BoxFuture;
use kv_types::{Command, Outcome};

/// Replicated writes, linearizable reads and membership changes, as the request handlers use them.
pub(crate) trait Consensus: Send + Sync + 'static {
    /// Proposes a command, and returns its outcome once this replica has applied it. Starts when first polled.
    /// A command without a flow is the replica's own, and goes first.
    fn propose<'a>(
        &'a self,
        flow: Option<Flow>,
        command: &Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Outcome, ProposeError>>;
    /// Waits until the local state includes everything that was committed before this call.
    fn read_index(&self, timeout: Duration) -> BoxFuture<'_, Result<(), ReadError>>;
    /// Adds, promotes, updates or removes a member, and waits for the change to commit.
    fn change_members(
        &self,
        change: MemberChange,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ChangeError>>;
    /// Returns the members according to the local state, which may be stale.
    fn members(&self) -> Vec<MemberStatus>;
    /// Starts a leadership transfer to member `to`, if this replica is the leader.
    fn transfer_leader(&self, to: u64) -> BoxFuture<'_, ()>;
    /// Returns the number of bytes written to the log since startup.
    fn log_bytes(&self) -> u64;
    /// Measures the free space on this replica's disk. Returns `None` if that fails.
    fn disk_room(&self) -> BoxFuture<'_, Option<DiskSpace>>;
    /// Returns the latency histogram of the log's syncs.
    fn flush_report(&self) -> FlushReport;
    /// Returns for how long the current write or sync of the log has run; zero if there is none.
    fn sync_pending_for(&self) -> Duration;
    /// Returns the latency histogram of the commits to checkpoint storage.
    fn commit_report(&self) -> LatencyReport;
    /// Returns the traffic with each other member.
    fn peer_reports(&self) -> Vec<PeerReport>;
    /// Returns the size of the checkpoint's tables and of the value cache.
    fn table_usage(&self) -> TableUsage;
    /// Removes the bytes of compacted versions from this replica's disk.
    fn defragment(&self) -> BoxFuture<'_, Result<(), DefragmentError>>;
    /// Estimates the data that [`Consensus::defragment`] would remove.
    fn reclaimable_bytes(&self) -> u64;
    /// Returns why this replica cannot store the checkpoint that it needs to catch up.
    fn catch_up_error(&self) -> Option<String>;
    /// Returns the damage to the checkpoint's tables.
    fn damage_report(&self) -> DamageReport;
    /// Compares a clock with the cluster's, through the leader.
    fn compare_clocks(&self, query: Query) -> BoxFuture<'_, Result<Verdict, ReadError>>;
}

impl Consensus for RaftHandle {
    fn propose<'a>(
        &'a self,
        flow: Option<Flow>,
        command: &Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Outcome, ProposeError>> {
        Box::pin(Self::propose(self, flow, command, timeout))
    }

    fn read_index(&self, timeout: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(Self::read_index(self, timeout))
    }

    fn change_members(
        &self,
        change: MemberChange,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(Self::change_members(self, change, timeout))
    }

    fn members(&self) -> Vec<MemberStatus> {
        Self::members(self)
    }

    fn transfer_leader(&self, to: u64) -> BoxFuture<'_, ()> {
        Box::pin(Self::transfer_leader(self, to))
    }

    fn sync_pending_for(&self) -> Duration {
        Self::sync_pending_for(self)
    }

    fn log_bytes(&self) -> u64 {
        Self::log_bytes(self)
    }

    fn disk_room(&self) -> BoxFuture<'_, Option<DiskSpace>> {
        Box::pin(Self::disk_space(self))
    }

    fn flush_report(&self) -> FlushReport {
        Self::flush_report(self)
    }

    fn commit_report(&self) -> LatencyReport {
        Self::commit_report(self)
    }

    fn peer_reports(&self) -> Vec<PeerReport> {
        Self::peer_reports(self)
    }

    fn table_usage(&self) -> TableUsage {
        Self::table_usage(self)
    }

    fn defragment(&self) -> BoxFuture<'_, Result<(), DefragmentError>> {
        Box::pin(Self::defragment(self))
    }

    fn reclaimable_bytes(&self) -> u64 {
        Self::reclaimable_bytes(self)
    }

    fn catch_up_error(&self) -> Option<String> {
        Self::catch_up_error(self)
    }

    fn damage_report(&self) -> DamageReport {
        Self::damage_report(self)
    }

    fn compare_clocks(&self, query: Query) -> BoxFuture<'_, Result<Verdict, ReadError>> {
        Box::pin(Self::compare_clocks(self, query))
    }
}
