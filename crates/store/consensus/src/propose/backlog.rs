//! Holds the commands that have not been sent yet, in a fair order, and rejects those that cannot commit in time.
//!
//! Only a backlog of more than a batch causes a rejection, and only from the measured latency of commits. An election, a
//! stall or a burst that fits into its callers' deadlines therefore rejects nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use fair_queue::{FairQueue, Flow, Ticket};
use kv_types::Outcome;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::pace::{Pace, cost};
use crate::error::{NotSent, ProposeError};

/// The part of a caller's spare time, its timeout less one commit, that a new command may be expected to wait. The rest covers
/// the error of the estimate, and the time that the request and its response spend outside the replica.
const EXPECTED_WAIT: f64 = 0.75;
/// The part of that spare time after which a command is no longer sent.
const MAX_WAIT: f64 = 0.9;
/// A caller that leaves sooner has probably been interrupted, and says nothing about its timeout.
const MIN_OBSERVED_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an observed timeout applies to the other commands of its flow.
const OBSERVED_TIMEOUT_LIFETIME: Duration = Duration::from_secs(10);

pub(super) type Responder = oneshot::Sender<Result<Outcome, ProposeError>>;

/// Who waits for a command, and until when.
#[derive(Debug, Clone, Copy)]
pub(super) struct Waiter {
    /// `None` for the replica's own commands, such as lease renewals and expiries. They go first, and are never rejected.
    pub(super) flow: Option<Flow>,
    pub(super) since: Instant,
    pub(super) deadline: Instant,
}

pub(super) struct Queued {
    pub(super) command: Bytes,
    pub(super) waiter: Waiter,
    pub(super) responder: Responder,
}

/// The time after which a flow's callers were seen to disconnect. HTTP clients do not state their timeouts.
struct ObservedTimeout {
    timeout: Duration,
    expires: Instant,
}

/// The last batch that left commands in the queue.
#[derive(Clone, Copy)]
struct FullBatch {
    cut_at: Instant,
    cost: u64,
}

/// The commands of one origin that wait for their first batch.
#[derive(Default)]
pub(super) struct Backlog {
    queue: FairQueue<Queued>,
    bytes: usize,
    last_full_batch: Option<FullBatch>,
    observed_timeouts: BTreeMap<Flow, ObservedTimeout>,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if a new command is expected to commit before its caller leaves. `send_time` predicts when the Nth batch
    /// from now is sent. Also rejects the flow's oldest commands if they cannot commit in time, so that newer ones can.
    pub(super) fn admit(
        &mut self,
        command: &[u8],
        waiter: Waiter,
        pace: &Pace,
        send_time: impl Fn(u64, Instant) -> Instant,
    ) -> bool {
        let Some(flow) = waiter.flow else { return true };
        if self.queue.cost_ahead(flow, cost(command)) < pace.expected_limit() {
            return true;
        }
        let now = Instant::now();
        let latency = pace.latency(now);
        while let Some((ticket, oldest)) = self.queue.first()
            && oldest.waiter.flow == Some(flow)
            && send_time(0, now) > self.latest_send(oldest.waiter, MAX_WAIT, latency, now)
        {
            self.reject(ticket);
        }
        let per_batch = self.last_full_batch.map_or(0, |batch| batch.cost).max(pace.expected_limit());
        let batches_ahead = self.queue.cost_ahead(flow, cost(command)) / per_batch;
        send_time(batches_ahead, now) <= self.latest_send(waiter, EXPECTED_WAIT, latency, now)
    }

    pub(super) fn push(&mut self, queued: Queued) -> Ticket {
        self.bytes += queued.command.len();
        match queued.waiter.flow {
            Some(flow) => self.queue.push(flow, cost(&queued.command), queued),
            None => self.queue.push(Flow::control_of(()), 0, queued),
        }
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Queued> {
        let queued = self.queue.remove(ticket)?;
        self.bytes -= queued.command.len();
        Some(queued)
    }

    fn reject(&mut self, ticket: Ticket) {
        if let Some(queued) = self.remove(ticket) {
            // The caller may have just stopped waiting.
            let _ = queued.responder.send(Err(ProposeError::NotSent(NotSent::Overloaded)));
        }
    }

    /// Rejects the newest command of the caller with the longest backlog. Returns false if no command may be rejected.
    pub(super) fn reject_last(&mut self) -> bool {
        match self.queue.last() {
            Some((ticket, queued)) if queued.waiter.flow.is_some() => {
                self.reject(ticket);
                true
            }
            _ => false,
        }
    }

    /// Returns the next command to send, if its cost is at most `max_cost`. Rejects those before it that have waited too long.
    pub(super) fn pop(&mut self, max_cost: u64, pace: &Pace, now: Instant) -> Option<(Ticket, Queued)> {
        loop {
            let (ticket, queued) = self.queue.first()?;
            let waiter = queued.waiter;
            let is_late = waiter.flow.is_some()
                && self.has_waited_for_capacity(waiter)
                && now > self.latest_send(waiter, MAX_WAIT, pace.latency(now), now);
            if is_late {
                self.reject(ticket);
            } else if cost(&queued.command) > max_cost {
                return None;
            } else {
                let (ticket, queued) = self.queue.pop()?;
                self.bytes -= queued.command.len();
                return Some((ticket, queued));
            }
        }
    }

    /// Records a batch that could not take all queued commands.
    pub(super) fn record_full_batch(&mut self, cost: u64, now: Instant) {
        self.last_full_batch = Some(FullBatch { cut_at: now, cost });
    }

    /// Returns true if a batch was full while this caller waited.
    pub(super) fn has_waited_for_capacity(&self, waiter: Waiter) -> bool {
        self.last_full_batch.is_some_and(|batch| batch.cut_at >= waiter.since)
    }

    /// Records that a caller has stopped waiting. Otherwise the queue would keep serving commands just as their callers leave.
    pub(super) fn record_departure(&mut self, waiter: Waiter, now: Instant) {
        let timeout = now - waiter.since;
        let is_early = timeout >= MIN_OBSERVED_TIMEOUT && now < waiter.deadline;
        let Some(flow) = waiter.flow.filter(|_| is_early && self.has_waited_for_capacity(waiter)) else {
            return;
        };
        let observed = ObservedTimeout { timeout, expires: now + OBSERVED_TIMEOUT_LIFETIME };
        if self.observed_timeouts.insert(flow, observed).is_none() {
            self.observed_timeouts.retain(|_, observed| observed.expires > now);
        }
    }

    /// Returns when a command has used `part` of its caller's spare time.
    fn latest_send(&self, waiter: Waiter, part: f64, latency: Duration, now: Instant) -> Instant {
        let stated = waiter.deadline - waiter.since;
        let timeout = match waiter.flow.and_then(|flow| self.observed_timeouts.get(&flow)) {
            Some(observed) if observed.expires > now => observed.timeout.min(stated),
            _ => stated,
        };
        waiter.since + timeout.saturating_sub(latency).mul_f64(part)
    }
}
