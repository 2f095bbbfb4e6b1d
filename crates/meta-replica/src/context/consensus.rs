//! Defines the operations that handlers need from consensus, without exposing openraft or the log.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use meta_core::Core;
use meta_raft::{
    ChangeError, DiskSpace, FlushReport, MemberChange, MemberStatus, ProposeError, RaftHandle, RaftStatus,
    ReadError,
};
use meta_types::{Command, Outcome};
use parking_lot::RwLock;
use tokio::sync::watch;

/// Puts commands into the log and reads behind it.
pub trait Consensus: Send + Sync + 'static {
    /// Proposes a command and answers from this replica's own apply of it. Begins when it is first polled.
    fn propose<'a>(
        &'a self,
        command: &Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Outcome, ProposeError>>;
    /// Returns once the state here shows everything that was committed when this was called.
    fn read_index(&self, timeout: Duration) -> BoxFuture<'_, Result<(), ReadError>>;
    /// Changes the membership.
    fn change_members(
        &self,
        change: MemberChange,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ChangeError>>;
    /// The members as the state here has them.
    fn members(&self) -> Vec<MemberStatus>;
    /// Asks the leader, if it is this replica, to hand over to a member.
    fn transfer_leader(&self, to: u64) -> BoxFuture<'_, ()>;
    /// Bytes written to the log since the start.
    fn log_bytes(&self) -> u64;
    /// The room on this replica's disk.
    fn disk_room(&self) -> BoxFuture<'_, Option<DiskSpace>>;
    /// The state.
    fn core(&self) -> Arc<RwLock<Core>>;
    /// What is known of the cluster.
    fn status(&self) -> watch::Receiver<RaftStatus>;
    /// How long the log's syncs took.
    fn flush_report(&self) -> FlushReport;
}

impl Consensus for RaftHandle {
    fn propose<'a>(
        &'a self,
        command: &Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Outcome, ProposeError>> {
        Box::pin(Self::propose(self, command, timeout))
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

    fn log_bytes(&self) -> u64 {
        Self::log_bytes(self)
    }

    fn disk_room(&self) -> BoxFuture<'_, Option<DiskSpace>> {
        Box::pin(Self::disk_space(self))
    }

    fn core(&self) -> Arc<RwLock<Core>> {
        Self::core(self)
    }

    fn status(&self) -> watch::Receiver<RaftStatus> {
        Self::status(self)
    }

    fn flush_report(&self) -> FlushReport {
        Self::flush_report(self)
    }
}
