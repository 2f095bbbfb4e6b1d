//! Admits writes that grow the store, against the quota and the free disk space.
//!
//! A write is checked against the current state and the writes in flight, never against a default. It waits while
//! the replica catches up after a start, while the disk has no recent measurement, and while the writes in flight
//! might use up the remaining space. Waiting instead of rejecting matters because those writes may be overwrites.
//!
//! Every member admits writes independently, so each takes an equal share of the remaining space.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus::{DiskSpace, NotSent, ProposeError, RaftStatus};
use etcd_api::status::rejection_to_status;
use kv_types::{Command, Op, PutRequest, Rejection, Txn};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::Context;
use super::flows::CallerName;
use crate::rpc::deadline::Deadline;

/// Bytes that a put or a lease takes in the log and the history, in addition to its key and value.
const WRITE_OVERHEAD: u64 = 256;
/// Bytes of writes that may wait for admission; the proposer allows as many in flight.
const MAX_WAITING_BYTES: u64 = 64 << 20;

/// What the last measurement of this replica's disk allows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DiskBudget {
    /// Writes wait: the disk is not measured yet, or its alarm is being raised.
    #[default]
    Pending,
    /// Writes are admitted until the bytes written to the log since startup reach this total.
    UntilLogBytes(u64),
    /// Writes are rejected.
    Exhausted,
}

#[derive(Debug, Default)]
struct Accounts {
    /// Bytes of admitted writes that have no outcome yet.
    in_flight: u64,
    disk: DiskBudget,
}

/// Tracks the writes that are in flight or waiting for admission.
#[derive(Debug, Default)]
pub(crate) struct SpaceGate {
    accounts: Mutex<Accounts>,
    waiting: AtomicU64,
    /// Only the first waiter rechecks when the accounts change.
    queue: tokio::sync::Mutex<()>,
    changed: Notify,
    /// Asks the disk alarm task for a new measurement.
    pub(crate) measure_disk: Notify,
    /// The latest measurement, for the metrics.
    pub(crate) measured: Mutex<Option<DiskSpace>>,
}

impl SpaceGate {
    pub(crate) fn set_disk_budget(&self, budget: DiskBudget) {
        self.accounts.lock().disk = budget;
        self.changed.notify_waiters();
    }
}

/// Counts a write as in flight until it is dropped.
pub(super) struct Permit<'a>(&'a SpaceGate, u64);

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.accounts.lock().in_flight -= self.1;
        self.0.changed.notify_waiters();
    }
}

/// Counts a write as waiting until it is dropped.
struct Waiting<'a>(&'a SpaceGate, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Context {
    /// Admits or rejects a write of `bytes`. Returns `None` if the write has to wait.
    pub(super) fn try_admit_growth(&self, bytes: u64) -> Result<Option<Permit<'_>>, Status> {
        let members_if_serving =
            |status: &RaftStatus| status.serving.then(|| status.members.len().max(1) as u64);
        let Some(members) = members_if_serving(&self.status.borrow()) else { return Ok(None) };
        let no_space = || rejection_to_status(&Rejection::NoSpace);
        // Locked before the state is read: a write leaves `in_flight` only after it is applied.
        let mut accounts = self.space.accounts.lock();
        if self.check_alarms()? {
            return Err(no_space());
        }
        let Some(quota) = self.quota.remaining() else {
            self.quota.rearm();
            return Err(no_space());
        };
        let disk = match accounts.disk {
            DiskBudget::Pending => return Ok(None),
            DiskBudget::Exhausted => return Err(no_space()),
            DiskBudget::UntilLogBytes(limit) => limit.checked_sub(self.consensus.log_bytes()),
        };
        let Some(disk) = disk else {
            self.space.measure_disk.notify_one();
            return Ok(None);
        };
        if accounts.in_flight > 0 && accounts.in_flight + bytes > quota.min(disk) / members {
            return Ok(None);
        }
        accounts.in_flight += bytes;
        Ok(Some(Permit(&self.space, bytes)))
    }

    /// Waits until a write of `bytes` is admitted or rejected, at most until `end`.
    pub(super) async fn admit_growth(
        &self,
        bytes: u64,
        end: Instant,
        deadline: &Deadline,
        caller: Option<&CallerName>,
    ) -> Result<Permit<'_>, Status> {
        let not_sent = |reason| deadline.propose_error(&ProposeError::NotSent(reason));
        let gate = &self.space;
        let ahead = gate.waiting.fetch_add(bytes, Ordering::Relaxed);
        let _waiting = Waiting(gate, bytes);
        if ahead > MAX_WAITING_BYTES {
            self.count_rejected_write(caller);
            return Err(not_sent(NotSent::Overloaded));
        }
        let admitted = async {
            let _first = gate.queue.lock().await;
            let mut status = self.status.clone();
            loop {
                let started = status.wait_for(|status| status.serving || status.failed.is_some());
                let serving = started.await.is_ok_and(|status| status.serving);
                if !serving {
                    return Err(deadline.propose_error(&ProposeError::Stopped));
                }
                let mut changed = pin!(gate.changed.notified());
                changed.as_mut().enable();
                if let Some(permit) = self.try_admit_growth(bytes)? {
                    return Ok(permit);
                }
                changed.await;
            }
        };
        timeout_at(end, admitted).await.unwrap_or_else(|_| {
            let serving = self.status.borrow().serving;
            Err(if serving && *self.has_leader.borrow() {
                deadline.expired()
            } else {
                not_sent(NotSent::NoLeader)
            })
        })
    }
}

/// Bytes by which a command may grow the store; 0 if it cannot.
pub(super) fn growth(command: &Command) -> u64 {
    match command {
        Command::Put(put) => put_growth(put),
        Command::LeaseGrant { .. } => WRITE_OVERHEAD,
        Command::Txn(txn) => txn_growth(txn),
        Command::AsUser { command, .. } => growth(command),
        Command::RegisterOrigin
        | Command::DeleteRange(_)
        | Command::Compact(_)
        | Command::LeaseRevoke { .. }
        | Command::LeaseKeepAlive { .. }
        | Command::LeaseExpire { .. }
        | Command::LeaseTick
        | Command::SetCluster { .. }
        | Command::SetAlarm { .. }
        | Command::Auth(_) => 0,
    }
}

fn put_growth(put: &PutRequest) -> u64 {
    (put.key.len() + put.value.len()) as u64 + WRITE_OVERHEAD
}

/// Counts both branches: the log stores both.
fn txn_growth(txn: &Txn) -> u64 {
    let growth = |op: &Op| match op {
        Op::Put(put) => put_growth(put),
        Op::Txn(inner) => txn_growth(inner),
        Op::Range(_) | Op::DeleteRange(_) => 0,
    };
    txn.ops().map(growth).sum()
}
