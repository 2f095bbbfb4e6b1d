//! Admits writes that grow the store, against the quota and the free disk space.
//!
//! A write is checked against the current state and the writes in flight, never against a default. It waits while
//! the replica catches up after a start, while the disk has no recent measurement, and while the writes in flight
//! might use up the remaining space. Waiting instead of rejecting matters because those writes may be overwrites.
//!
//! Every member admits writes independently, so each takes an equal share of the remaining space.
//!
//! The waiting writes are ordered as in the proposer's backlog, or this queue would undo the fairness of that one.

use std::sync::{Arc, OnceLock};

use consensus::{DiskSpace, NotSent, ProposeError, RaftStatus};
use etcd_api::status::rejection_to_status;
use fair_queue::{FairQueue, Flow, Ticket};
use kv_types::{Command, Op, PutRequest, Rejection, Txn};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::Context;
use super::flows::CallerName;
use crate::rpc::deadline::Deadline;

/// Bytes that a put or a lease takes in the log and the history, in addition to its key and value.
const WRITE_OVERHEAD: u64 = 256;
/// Bytes of writes that may wait for admission; the proposer allows as many in flight.
const MAX_WAITING_BYTES: u64 = 64 << 20;
/// The part of its timeout that a write may wait behind other writes. It needs the rest to commit.
const MAX_WAIT: f64 = 0.67;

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
    queue: FairQueue<Arc<Waiter>>,
    /// Bytes of the writes in the queue.
    waiting: u64,
    /// The number of writes that were admitted after waiting.
    served: u64,
}

#[derive(Debug)]
struct Waiter {
    bytes: u64,
    /// Set when the write is taken from the queue.
    verdict: OnceLock<Verdict>,
    wake: Notify,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Admitted,
    Overloaded,
}

impl Waiter {
    fn decide(&self, verdict: Verdict) {
        self.verdict.get_or_init(|| verdict);
        self.wake.notify_one();
    }
}

impl Accounts {
    /// True if a write may join those in flight, which together may have `limit` bytes.
    fn fits(&self, bytes: u64, limit: u64) -> bool {
        self.in_flight == 0 || self.in_flight + bytes <= limit
    }

    /// Admits all waiters that fit at once. If each woke the next, a busy runtime would admit only one write in each round.
    fn admit_waiters(&mut self, limit: u64) {
        while self.queue.first().is_some_and(|(_, waiter)| self.fits(waiter.bytes, limit))
            && let Some((_, waiter)) = self.queue.pop()
        {
            self.waiting -= waiter.bytes;
            self.in_flight += waiter.bytes;
            self.served += 1;
            waiter.decide(Verdict::Admitted);
        }
    }

    fn remove(&mut self, ticket: Ticket) {
        if let Some(waiter) = self.queue.remove(ticket) {
            self.waiting -= waiter.bytes;
            waiter.decide(Verdict::Overloaded);
        }
    }

    /// Only the first waiter rechecks the space when the accounts change.
    fn wake_first(&self) {
        if let Some((_, waiter)) = self.queue.first() {
            waiter.wake.notify_one();
        }
    }
}

/// Tracks the writes that are in flight or waiting for admission.
#[derive(Debug, Default)]
pub(crate) struct SpaceGate {
    accounts: Mutex<Accounts>,
    /// Asks the disk alarm task for a new measurement.
    pub(crate) measure_disk: Notify,
    /// The latest measurement, for the metrics.
    pub(crate) measured: Mutex<Option<DiskSpace>>,
}

impl SpaceGate {
    pub(crate) fn set_disk_budget(&self, budget: DiskBudget) {
        let mut accounts = self.accounts.lock();
        accounts.disk = budget;
        accounts.wake_first();
    }

    /// Queues a write. In a full queue, the caller with the longest backlog loses its newest writes, which may include this one.
    fn enqueue(&self, flow: Flow, bytes: u64) -> (Permit<'_>, Arc<Waiter>) {
        let waiter = Arc::new(Waiter { bytes, verdict: OnceLock::new(), wake: Notify::new() });
        let mut accounts = self.accounts.lock();
        let ticket = accounts.queue.push(flow, bytes, waiter.clone());
        accounts.waiting += bytes;
        while let Some((last, dropped)) = accounts.queue.last()
            && accounts.waiting - dropped.bytes > MAX_WAITING_BYTES
        {
            accounts.remove(last);
        }
        (Permit { gate: self, bytes, queued: Some((ticket, waiter.clone())) }, waiter)
    }
}

/// Counts a write as waiting or in flight until it is dropped.
pub(super) struct Permit<'a> {
    gate: &'a SpaceGate,
    bytes: u64,
    /// `None` if the write was admitted on arrival.
    queued: Option<(Ticket, Arc<Waiter>)>,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut accounts = self.gate.accounts.lock();
        match &self.queued {
            Some((ticket, waiter)) if waiter.verdict.get() != Some(&Verdict::Admitted) => {
                accounts.remove(*ticket)
            }
            _ => accounts.in_flight -= self.bytes,
        }
        accounts.wake_first();
    }
}

impl Context {
    /// Admits or rejects a write of `bytes`. Returns `None` if the write has to wait.
    pub(super) fn try_admit_growth(&self, bytes: u64) -> Result<Option<Permit<'_>>, Status> {
        let Some((mut accounts, limit)) = self.admit_waiters()? else { return Ok(None) };
        if !accounts.queue.is_empty() || !accounts.fits(bytes, limit) {
            return Ok(None);
        }
        accounts.in_flight += bytes;
        Ok(Some(Permit { gate: &self.space, bytes, queued: None }))
    }

    /// Admits the waiters that fit. Returns the accounts with the bytes that may be in flight, or `None` while the remaining
    /// space is unknown. Fails if there is none.
    fn admit_waiters(&self) -> Result<Option<(MutexGuard<'_, Accounts>, u64)>, Status> {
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
        let limit = quota.min(disk) / members;
        accounts.admit_waiters(limit);
        Ok(Some((accounts, limit)))
    }

    /// Waits until a write of `bytes` is admitted or rejected. A write without a flow is the replica's own.
    pub(super) async fn admit_growth(
        &self,
        bytes: u64,
        deadline: &Deadline,
        caller: Option<&CallerName>,
        flow: Option<Flow>,
    ) -> Result<Permit<'_>, Status> {
        let not_sent = |reason| deadline.propose_error(&ProposeError::NotSent(reason));
        let served = || self.space.accounts.lock().served;
        let (arrival, served_before) = (Instant::now(), served());
        let (permit, waiter) = self.space.enqueue(flow.unwrap_or_else(|| Flow::control_of(())), bytes);
        let verdict = match timeout(deadline.timeout.mul_f64(MAX_WAIT), self.verdict(&waiter, deadline)).await
        {
            Ok(verdict) => Ok(verdict),
            Err(_) if served() != served_before && *self.has_leader.borrow() => Ok(Ok(Verdict::Overloaded)),
            // A start, an election or a stall is no overload.
            Err(_) => {
                timeout(deadline.timeout.saturating_sub(arrival.elapsed()), self.verdict(&waiter, deadline))
                    .await
            }
        };
        let Ok(verdict) = verdict else {
            let serving = self.status.borrow().serving;
            let has_leader = *self.has_leader.borrow();
            return Err(if serving && has_leader { deadline.expired() } else { not_sent(NotSent::NoLeader) });
        };
        match verdict? {
            Verdict::Admitted => Ok(permit),
            Verdict::Overloaded => {
                self.count_rejected_write(caller);
                Err(not_sent(NotSent::Overloaded))
            }
        }
    }

    /// Waits until a write is taken from the queue. Fails if the store is full or the replica has failed.
    async fn verdict(&self, waiter: &Waiter, deadline: &Deadline) -> Result<Verdict, Status> {
        let mut status = self.status.clone();
        loop {
            let was_serving = status.borrow().serving;
            if waiter.verdict.get().is_none() {
                self.admit_waiters()?;
            }
            if let Some(verdict) = waiter.verdict.get() {
                return Ok(*verdict);
            }
            let starts = async {
                let started = status.wait_for(|status| status.serving || status.failed.is_some());
                started.await.is_ok_and(|status| status.serving)
            };
            tokio::select! {
                biased;
                () = waiter.wake.notified() => {}
                is_serving = starts, if !was_serving => if !is_serving {
                    return Err(deadline.propose_error(&ProposeError::Stopped));
                },
            }
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 1 << 20;

    fn count(writes: &[(Permit<'_>, Arc<Waiter>)], verdict: Verdict) -> usize {
        writes.iter().filter(|(_, waiter)| waiter.verdict.get() == Some(&verdict)).count()
    }

    #[test]
    fn a_light_caller_passes_a_flood_that_has_filled_the_queue() {
        let gate = SpaceGate::default();
        let flood: Vec<_> = (0..100).map(|_| gate.enqueue(Flow::of("flood"), BYTES)).collect();
        let rejected = count(&flood, Verdict::Overloaded);
        assert_eq!(rejected as u64, 99 - MAX_WAITING_BYTES / BYTES);
        let light = [gate.enqueue(Flow::of("light"), BYTES)];
        assert_eq!(count(&flood, Verdict::Overloaded), rejected + 1);
        gate.accounts.lock().admit_waiters(2 * BYTES);
        assert_eq!((count(&flood, Verdict::Admitted), count(&light, Verdict::Admitted)), (1, 1));
        drop((flood, light));
        let accounts = gate.accounts.lock();
        assert_eq!((accounts.in_flight, accounts.waiting, accounts.queue.len()), (0, 0, 0));
    }
}
