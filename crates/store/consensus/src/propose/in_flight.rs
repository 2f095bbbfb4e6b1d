//! Tracks the commands in flight, their batches, and whether any log may hold them. Performs no I/O.
//!
//! A command waits in the backlog, and gets its sequence number with its first batch. It is removed when this replica
//! applies it, when its caller stops waiting, or when a checkpoint replaces the state. The remaining commands of a failed
//! batch are sent again first, under the same sequence numbers. If a command may have been appended, a timeout reports its
//! outcome as unknown instead of not sent. A command is *settled* once this replica has applied it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use fair_queue::Ticket;
use kv_types::Outcome;
use kv_types::limits::MAX_BATCH_BYTES;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::backlog::{Backlog, Queued, Responder, Waiter};
use super::pace::{Load, Pace, cost};
use crate::config::ProposerOptions;
use crate::error::{NotSent, ProposeError};
use crate::seams::net::BoxFuture;
use crate::types::payload::MAX_BATCH_ENTRY_BYTES;

/// The sequence number of the registration, which is an origin's first command.
pub(crate) const REGISTRATION: u64 = 1;

/// A batch is sent without lingering once this many commands are queued, or this many bytes are in flight. Smaller
/// ones linger because each entry costs every replica a write, a sync, a request and a response, regardless of size.
const LARGE_BATCH_COMMANDS: usize = 32;
const LARGE_BATCH_BYTES: usize = 64 * 1024;
/// A batch stops lingering once the callers that it still expects are at most 1/N of its commands.
const STRAGGLER_RATIO: usize = 16;
/// A command of up to this size fits into a log entry behind the rest of a batch.
const MAX_LAST_COMMAND: u64 = (MAX_BATCH_ENTRY_BYTES - 2 * MAX_BATCH_BYTES) as u64;
/// Once a batch has been in flight for this long, the queued commands wait for a quorum and not for capacity.
const MAX_COMMIT_TIME: Duration = Duration::from_secs(5);

/// Receives the result of a command. The sender is dropped when the replica stops.
pub(super) type Response = oneshot::Receiver<Result<Outcome, ProposeError>>;

/// Loads the stored values that an outcome lacks. It returns `None` if that fails.
pub(crate) type Completion = Box<dyn FnOnce(Outcome) -> BoxFuture<'static, Option<Outcome>> + Send>;

/// A command that has a sequence number.
struct Numbered {
    command: Bytes,
    /// `None` for the registration.
    caller: Option<(Ticket, Responder)>,
    batch: Option<u64>,
    maybe_appended: bool,
}

impl Numbered {
    fn may_be_applied(&self) -> bool {
        self.maybe_appended || self.batch.is_some()
    }
}

/// A batch in flight. It counts against the limit until the leader has applied it, even if all its callers have left.
struct Batch {
    unsettled: usize,
    is_committed: bool,
    sent_at: Instant,
    load: Load,
}

/// A batch to propose.
#[derive(Debug)]
pub(crate) struct OutgoingBatch {
    pub(crate) number: u64,
    pub(crate) low_water: u64,
    pub(crate) commands: Vec<(u64, Bytes)>,
}

/// When the next batch should be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// Nothing is queued, or the limit of batches in flight is reached.
    Nothing,
    /// The batch is small and another is in flight. Once that commits, its callers may add their next commands.
    AfterBatchInFlight,
    /// The batch is small, and callers that just got a response are likely to propose again.
    AfterLinger,
    /// The batch should be sent immediately.
    Now,
}

/// The commands of one origin that have no outcome yet.
pub(crate) struct InFlight {
    limits: ProposerOptions,
    backlog: Backlog,
    pace: Pace,
    next_seq: u64,
    next_batch: u64,
    numbered: BTreeMap<u64, Numbered>,
    numbered_bytes: usize,
    seq_of_ticket: BTreeMap<Ticket, u64>,
    /// The numbered commands that are in no batch.
    to_resend: BTreeSet<u64>,
    /// The completions of settled commands whose callers have not woken up yet.
    completions: BTreeMap<Ticket, Completion>,
    batches: BTreeMap<u64, Batch>,
    /// True from a failed batch to the next commit.
    is_failing: bool,
    /// Commands in the last batch that was taken.
    last_taken: usize,
    /// Number of callers that got a response and have not proposed again.
    expected_callers: usize,
    /// Set once the queued commands have lingered long enough.
    linger_ended: bool,
    /// The sequence number of the registration, until it is applied.
    registration: Option<u64>,
    is_closed: bool,
}

impl InFlight {
    /// Starts tracking a new origin. `registration` is its first command and is sent in a batch of its own.
    pub(crate) fn new(limits: ProposerOptions, registration: Bytes) -> Self {
        let mut in_flight = Self::empty(limits);
        in_flight.register(registration);
        in_flight
    }

    fn empty(limits: ProposerOptions) -> Self {
        Self {
            limits,
            backlog: Backlog::default(),
            pace: Pace::new(limits.max_commands),
            next_seq: REGISTRATION,
            next_batch: 1,
            numbered: BTreeMap::new(),
            numbered_bytes: 0,
            seq_of_ticket: BTreeMap::new(),
            to_resend: BTreeSet::new(),
            completions: BTreeMap::new(),
            batches: BTreeMap::new(),
            is_failing: false,
            last_taken: 0,
            expected_callers: 0,
            linger_ended: false,
            registration: None,
            is_closed: false,
        }
    }

    fn register(&mut self, registration: Bytes) {
        let seq = self.number(registration, None);
        self.to_resend.insert(seq);
        self.registration = Some(seq);
    }

    /// Queues a command, unless it cannot commit in time. Above the limits on memory, the caller with the longest backlog
    /// loses its newest commands, which may include this one.
    pub(super) fn add(&mut self, command: Bytes, waiter: Waiter) -> Result<(Ticket, Response), ProposeError> {
        if self.is_closed {
            return Err(ProposeError::Stopped);
        }
        let (batches, slots) = (&self.batches, self.limits.max_batches.max(1) as u64);
        let send_time = |nth, now| send_time(batches, slots, nth, self.pace.latency(now), now);
        if !self.backlog.admit(&command, waiter, &self.pace, send_time) {
            return Err(ProposeError::NotSent(NotSent::Overloaded));
        }
        self.expected_callers = self.expected_callers.saturating_sub(1);
        let (responder, response) = oneshot::channel();
        let ticket = self.backlog.push(Queued { command, waiter, responder });
        while (self.commands() > self.limits.max_commands || self.bytes() > self.limits.max_bytes)
            && self.backlog.reject_last()
        {}
        Ok((ticket, response))
    }

    fn commands(&self) -> usize {
        self.backlog.len() + self.numbered.len()
    }

    fn bytes(&self) -> usize {
        self.backlog.bytes() + self.numbered_bytes
    }

    /// Returns the lowest sequence number that is not settled.
    fn low_water(&self) -> u64 {
        self.numbered.keys().next().copied().unwrap_or(self.next_seq)
    }

    /// Returns true if there are concurrent callers: several commands are pending, or the last batch had several.
    pub(crate) fn has_concurrent_callers(&self) -> bool {
        self.commands() > 1 || self.last_taken > 1
    }

    /// Returns the number of commands that the next batch could take. The registration is sent first and alone.
    fn sendable(&self) -> usize {
        match self.registration {
            Some(seq) => usize::from(self.to_resend.contains(&seq)),
            None => self.to_resend.len() + self.backlog.len(),
        }
    }

    /// Decides when the next batch should be sent.
    pub(crate) fn due(&self) -> Due {
        let sendable = self.sendable();
        let is_large = sendable >= LARGE_BATCH_COMMANDS || self.bytes() >= LARGE_BATCH_BYTES;
        if self.batches.len() >= self.limits.max_batches || sendable == 0 {
            Due::Nothing
        } else if is_large || self.linger_ended {
            Due::Now
        } else if !self.batches.is_empty() {
            Due::AfterBatchInFlight
        } else if self.expected_callers > sendable / STRAGGLER_RATIO {
            Due::AfterLinger
        } else {
            Due::Now
        }
    }

    /// Makes the queued commands due without waiting for further callers.
    pub(crate) fn end_linger(&mut self) {
        (self.expected_callers, self.linger_ended) = (0, true);
    }

    /// Cuts the next batch, unless none is due.
    pub(crate) fn take(&mut self) -> Option<OutgoingBatch> {
        if self.due() == Due::Nothing {
            return None;
        }
        let (now, limit, number) = (Instant::now(), self.pace.batch_limit(), self.next_batch);
        let mut commands = Vec::new();
        let mut total_cost = 0;
        let mut max_cost = u64::MAX;
        while let Some(seq) = self.take_next(max_cost, now) {
            let numbered = self.numbered.get_mut(&seq).expect("a command that was taken has a number");
            numbered.batch = Some(number);
            total_cost += cost(&numbered.command);
            // The last command may exceed the limit. Otherwise a trickle of small commands would keep a large one out.
            max_cost = if total_cost < limit { MAX_LAST_COMMAND } else { 0 };
            commands.push((seq, numbered.command.clone()));
        }
        if commands.is_empty() {
            return None;
        }
        let has_left_commands = self.sendable() > 0;
        if has_left_commands {
            self.backlog.record_full_batch(total_cost, now);
        }
        let load = if self.batches.is_empty() && !has_left_commands {
            Load::Light { cost: total_cost }
        } else if has_left_commands || total_cost >= limit {
            Load::Full { limit }
        } else {
            Load::Pipelined
        };
        self.batches
            .insert(number, Batch { unsettled: commands.len(), is_committed: false, sent_at: now, load });
        self.last_taken = commands.len();
        self.linger_ended = false;
        self.next_batch += 1;
        Some(OutgoingBatch { number, low_water: self.low_water(), commands })
    }

    /// Returns the sequence number of the next command to send, if its cost is at most `max_cost`.
    fn take_next(&mut self, max_cost: u64, now: Instant) -> Option<u64> {
        if let Some(seq) = self.registration {
            return self.to_resend.take(&seq);
        }
        if let Some(seq) = self.to_resend.first() {
            let fits = cost(&self.numbered[seq].command) <= max_cost;
            return if fits { self.to_resend.pop_first() } else { None };
        }
        let (ticket, queued) = self.backlog.pop(max_cost, &self.pace, now)?;
        Some(self.number(queued.command, Some((ticket, queued.responder))))
    }

    /// Numbers a command only when it is first sent. One that waited with a number while other callers' commands passed it
    /// would hold back the low-water mark, and overflow the state's deduplication window.
    fn number(&mut self, command: Bytes, caller: Option<(Ticket, Responder)>) -> u64 {
        let seq = self.next_seq;
        self.next_seq += 1;
        self.numbered_bytes += command.len();
        if let Some((ticket, _)) = &caller {
            self.seq_of_ticket.insert(*ticket, seq);
        }
        self.numbered.insert(seq, Numbered { command, caller, batch: None, maybe_appended: false });
        seq
    }

    /// Completes a command of this origin that this replica has applied.
    pub(crate) fn settle(&mut self, seq: u64, outcome: Outcome) {
        if self.registration == Some(seq) {
            self.registration = None;
        }
        let Some(numbered) = self.remove(seq) else { return };
        if let Some(number) = numbered.batch {
            self.record_commit(number);
        }
        if let Some((_, responder)) = numbered.caller {
            // The caller may have just stopped waiting.
            let _ = responder.send(Ok(outcome));
            self.expected_callers += 1;
        }
    }

    /// Records that the leader or this replica has applied a batch.
    pub(crate) fn record_commit(&mut self, number: u64) {
        let Some(batch) = self.batches.get_mut(&number) else { return };
        batch.is_committed = true;
        self.is_failing = false;
        self.release_if_done(number);
    }

    fn release_if_done(&mut self, number: u64) {
        if let Some(batch) =
            self.batches.get(&number).filter(|batch| batch.is_committed && batch.unsettled == 0)
        {
            self.pace.record_commit(batch.load, batch.sent_at, Instant::now());
            self.batches.remove(&number);
        }
    }

    /// Returns true once the registration of this boot has been applied.
    pub(crate) fn is_registered(&self) -> bool {
        self.registration.is_none()
    }

    /// Keeps the completion of a command that is about to be settled, if its caller still waits.
    pub(crate) fn keep_completion(&mut self, seq: u64, completion: Completion) {
        if let Some((ticket, _)) = self.numbered.get(&seq).and_then(|numbered| numbered.caller.as_ref()) {
            self.completions.insert(*ticket, completion);
        }
    }

    pub(super) fn take_completion(&mut self, ticket: Ticket) -> Option<Completion> {
        self.completions.remove(&ticket)
    }

    /// Removes a command whose caller stopped waiting, and returns what is known about it. Returns `None` if another thread
    /// has already sent its result.
    pub(super) fn abandon(&mut self, ticket: Ticket, waiter: Waiter) -> Option<ProposeError> {
        let now = Instant::now();
        self.completions.remove(&ticket);
        if self.backlog.remove(ticket).is_some() {
            self.backlog.record_departure(waiter, now);
            return Some(self.why_unsent(waiter, now));
        }
        let numbered = self.remove(*self.seq_of_ticket.get(&ticket)?)?;
        self.backlog.record_departure(waiter, now);
        if let Some(number) = numbered.batch {
            self.release_if_done(number);
        }
        Some(if numbered.may_be_applied() {
            ProposeError::Unknown
        } else {
            ProposeError::NotSent(NotSent::NoLeader)
        })
    }

    fn why_unsent(&self, waiter: Waiter, now: Instant) -> ProposeError {
        let oldest_batch = self.batches.values().next();
        let is_committing =
            !self.is_failing && oldest_batch.is_some_and(|batch| now - batch.sent_at < MAX_COMMIT_TIME);
        if !is_committing {
            ProposeError::NotSent(NotSent::NoLeader)
        } else if self.backlog.has_waited_for_capacity(waiter) {
            ProposeError::NotSent(NotSent::Overloaded)
        } else {
            // The timeout was shorter than one commit. That is reported as a timeout, since there is a leader and no excess.
            ProposeError::Unknown
        }
    }

    /// Requeues the commands of a failed batch. `maybe_appended` is false only if the batch certainly entered no log.
    pub(crate) fn requeue(&mut self, number: u64, maybe_appended: bool) {
        if self.batches.remove(&number).is_none() {
            return;
        }
        self.is_failing = true;
        for (seq, numbered) in &mut self.numbered {
            if numbered.batch == Some(number) {
                numbered.batch = None;
                numbered.maybe_appended |= maybe_appended;
                self.to_resend.insert(*seq);
            }
        }
    }

    /// Requeues all batches in flight after a leader change, which may have lost them.
    pub(crate) fn requeue_all(&mut self) {
        let numbers: Vec<u64> = self.batches.keys().copied().collect();
        for number in numbers {
            self.requeue(number, true);
        }
    }

    /// Fails the commands already sent, after a checkpoint replaced the state: their entries may never be applied here.
    pub(crate) fn fail_sent(&mut self) {
        let sent = self.numbered.iter().filter(|(_, numbered)| numbered.may_be_applied());
        let sent: Vec<u64> = sent.map(|(seq, _)| *seq).collect();
        self.batches.clear();
        for seq in sent {
            let Some(numbered) = self.remove(seq) else { continue };
            match numbered.caller {
                Some((_, responder)) => drop(responder.send(Err(ProposeError::Unknown))),
                // The registration is idempotent, but it needs a new sequence number: a duplicate gets no outcome.
                None => self.register(numbered.command),
            }
        }
    }

    /// Drops all commands, so that every caller learns that the replica has stopped.
    pub(crate) fn close(&mut self) {
        // A settled command's caller still needs its completion.
        let completions = std::mem::take(&mut self.completions);
        *self = Self {
            is_closed: true,
            registration: self.registration,
            completions,
            ..Self::empty(self.limits)
        };
    }

    fn remove(&mut self, seq: u64) -> Option<Numbered> {
        let numbered = self.numbered.remove(&seq)?;
        self.to_resend.remove(&seq);
        self.numbered_bytes -= numbered.command.len();
        if let Some((ticket, _)) = &numbered.caller {
            self.seq_of_ticket.remove(ticket);
        }
        if let Some(batch) = numbered.batch.and_then(|number| self.batches.get_mut(&number)) {
            batch.unsettled -= 1;
        }
        Some(numbered)
    }
}

/// Predicts when the `nth` batch from now is sent. It takes a free slot, or that of the oldest batch in flight.
fn send_time(
    batches: &BTreeMap<u64, Batch>,
    slots: u64,
    nth: u64,
    latency: Duration,
    now: Instant,
) -> Instant {
    let free_slots = slots.saturating_sub(batches.len() as u64);
    let occupant =
        (nth % slots).checked_sub(free_slots).and_then(|index| batches.values().nth(index as usize));
    let slot_free_at = occupant.map_or(now, |batch| (batch.sent_at + latency).max(now));
    slot_free_at + latency * (nth / slots) as u32
}

#[cfg(test)]
mod tests;
