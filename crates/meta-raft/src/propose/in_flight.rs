//! Tracks the commands in flight, their batches, and whether any log may hold them. Performs no I/O.
//!
//! A command is *queued* or *in a batch*. It is removed when this replica applies it, when its caller stops waiting,
//! or when a checkpoint replaces the state. A failed batch returns its remaining commands to the queue under the
//! same sequence numbers. If a command may have been appended, a timeout reports its outcome as unknown instead of
//! not sent. A command is *settled* once this replica has applied it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use meta_types::Outcome;
use meta_types::limits::{MAX_BATCH_BYTES, MAX_BATCH_COMMANDS};
use tokio::sync::oneshot;

use crate::config::ProposerOptions;
use crate::error::NotSent;
use crate::seams::net::BoxFuture;

/// The sequence number of the registration, which is an origin's first command.
pub(crate) const REGISTRATION: u64 = 1;

/// A batch is sent without lingering once this many commands are queued, or this many bytes are in flight. Smaller
/// ones linger because each entry costs every replica a write, a sync, a request and a response, regardless of size.
const LARGE_BATCH_COMMANDS: usize = 32;
const LARGE_BATCH_BYTES: usize = 64 * 1024;
/// A batch stops lingering once the callers that it still expects are at most 1/N of its commands.
const STRAGGLER_RATIO: usize = 16;

/// The result that a caller receives: `None` if a checkpoint skipped the command's entry.
pub(crate) type CommandResult = Option<Outcome>;

/// Loads the stored values that an outcome lacks. It returns `None` if that fails.
pub(crate) type Completion = Box<dyn FnOnce(Outcome) -> BoxFuture<'static, Option<Outcome>> + Send>;

struct Pending {
    command: Bytes,
    responder: Option<oneshot::Sender<CommandResult>>,
    batch: Option<u64>,
    maybe_appended: bool,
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
    next_seq: u64,
    next_batch: u64,
    pending: BTreeMap<u64, Pending>,
    queued: BTreeSet<u64>,
    /// The completions of settled commands whose callers have not woken up yet.
    completions: BTreeMap<u64, Completion>,
    /// Number of unsettled commands in each batch in flight.
    batches: HashMap<u64, usize>,
    bytes: usize,
    /// Commands in the last batch that was taken.
    last_taken: usize,
    /// Number of callers that got a response and have not proposed again.
    expected_callers: usize,
    /// Set once the queued commands have lingered long enough.
    linger_ended: bool,
    /// The sequence number of the registration, until it is applied.
    registration: Option<u64>,
}

impl InFlight {
    /// Starts tracking a new origin. `registration` is its first command and is sent in a batch of its own.
    pub(crate) fn new(limits: ProposerOptions, registration: Bytes) -> Self {
        let first = Pending { command: registration, responder: None, batch: None, maybe_appended: false };
        Self {
            limits,
            next_seq: REGISTRATION + 1,
            next_batch: 1,
            pending: BTreeMap::from([(REGISTRATION, first)]),
            queued: BTreeSet::from([REGISTRATION]),
            completions: BTreeMap::new(),
            batches: HashMap::new(),
            bytes: 0,
            last_taken: 0,
            expected_callers: 0,
            linger_ended: false,
            registration: Some(REGISTRATION),
        }
    }

    /// Queues a command. Returns its sequence number and the receiver of its result.
    pub(crate) fn add(&mut self, command: Bytes) -> Result<(u64, oneshot::Receiver<CommandResult>), NotSent> {
        if self.pending.len() >= self.limits.max_commands
            || self.bytes + command.len() > self.limits.max_bytes
        {
            return Err(NotSent::Overloaded);
        }
        let seq = self.next_seq;
        self.next_seq += 1;
        self.expected_callers = self.expected_callers.saturating_sub(1);
        self.bytes += command.len();
        let (responder, receiver) = oneshot::channel();
        self.pending
            .insert(seq, Pending { command, responder: Some(responder), batch: None, maybe_appended: false });
        self.queued.insert(seq);
        Ok((seq, receiver))
    }

    /// Returns the lowest sequence number that is not settled.
    pub(crate) fn low_water(&self) -> u64 {
        self.pending.keys().next().copied().unwrap_or(self.next_seq)
    }

    /// Returns true if there are concurrent callers: several commands are pending, or the last batch had several.
    pub(crate) fn has_concurrent_callers(&self) -> bool {
        self.pending.len() > 1 || self.last_taken > 1
    }

    /// Decides when the next batch should be sent.
    pub(crate) fn due(&self) -> Due {
        let is_large = self.queued.len() >= LARGE_BATCH_COMMANDS || self.bytes >= LARGE_BATCH_BYTES;
        if self.batches.len() >= self.limits.max_batches || self.next_queued().is_none() {
            Due::Nothing
        } else if is_large || self.linger_ended {
            Due::Now
        } else if !self.batches.is_empty() {
            Due::AfterBatchInFlight
        } else if self.expected_callers > self.queued.len() / STRAGGLER_RATIO {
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
        let mut commands = Vec::new();
        let mut bytes = 0;
        while let Some(seq) = self.next_queued() {
            let command = &self.pending[&seq].command;
            let full = commands.len() == MAX_BATCH_COMMANDS || bytes + command.len() > MAX_BATCH_BYTES;
            if full && !commands.is_empty() {
                break;
            }
            bytes += command.len();
            commands.push((seq, command.clone()));
            self.queued.remove(&seq);
        }
        if commands.is_empty() {
            return None;
        }
        self.last_taken = commands.len();
        self.linger_ended = false;
        let number = self.next_batch;
        self.next_batch += 1;
        for (seq, _) in &commands {
            self.pending.get_mut(seq).expect("a queued command is pending").batch = Some(number);
        }
        self.batches.insert(number, commands.len());
        Some(OutgoingBatch { number, low_water: self.low_water(), commands })
    }

    /// Completes a command of this origin that this replica has applied.
    pub(crate) fn settle(&mut self, seq: u64, outcome: Outcome) {
        if self.registration == Some(seq) {
            self.registration = None;
        }
        if let Some(responder) = self.remove(seq).and_then(|pending| pending.responder) {
            // The caller may have just stopped waiting.
            let _ = responder.send(Some(outcome));
            self.expected_callers += 1;
        }
    }

    /// Returns true once the registration of this boot has been applied.
    pub(crate) fn is_registered(&self) -> bool {
        self.registration.is_none()
    }

    /// Keeps the completion of a command that is about to be settled, if its caller still waits.
    pub(crate) fn keep_completion(&mut self, seq: u64, completion: Completion) {
        if self.pending.contains_key(&seq) {
            self.completions.insert(seq, completion);
        }
    }

    pub(crate) fn take_completion(&mut self, seq: u64) -> Option<Completion> {
        self.completions.remove(&seq)
    }

    /// Removes a command whose caller stopped waiting. Returns true if it may have been applied, or still may be.
    pub(crate) fn abandon(&mut self, seq: u64) -> bool {
        self.completions.remove(&seq);
        // Another thread may have settled the command since the caller's timeout.
        self.remove(seq).is_none_or(|pending| pending.maybe_appended || pending.batch.is_some())
    }

    /// Requeues the commands of a failed batch. `maybe_appended` is false only if the batch certainly entered no log.
    pub(crate) fn requeue(&mut self, number: u64, maybe_appended: bool) {
        if self.batches.remove(&number).is_none() {
            return;
        }
        for (seq, pending) in &mut self.pending {
            if pending.batch == Some(number) {
                pending.batch = None;
                pending.maybe_appended |= maybe_appended;
                self.queued.insert(*seq);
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
        let sent =
            self.pending.iter().filter(|(_, pending)| pending.maybe_appended || pending.batch.is_some());
        let sent: Vec<u64> = sent.map(|(seq, _)| *seq).collect();
        for seq in sent {
            let Some(pending) = self.remove(seq) else { continue };
            if let Some(responder) = pending.responder {
                let _ = responder.send(None);
            } else {
                // The registration is idempotent, but it needs a new sequence number: a duplicate gets no outcome.
                let retry = Pending { batch: None, maybe_appended: false, ..pending };
                self.pending.insert(self.next_seq, retry);
                self.queued.insert(self.next_seq);
                self.registration = Some(self.next_seq);
                self.next_seq += 1;
            }
        }
    }

    /// Drops all commands, so that every caller learns that the replica has stopped.
    pub(crate) fn close(&mut self) {
        self.pending.clear();
        self.queued.clear();
        self.batches.clear();
        self.bytes = 0;
        self.limits.max_commands = 0;
    }

    /// Returns true after [`close`](Self::close).
    pub(crate) fn is_closed(&self) -> bool {
        self.limits.max_commands == 0
    }

    /// Returns the next command to send. The registration is sent first and alone, regardless of its sequence number.
    fn next_queued(&self) -> Option<u64> {
        match self.registration {
            Some(seq) => self.queued.contains(&seq).then_some(seq),
            None => self.queued.first().copied(),
        }
    }

    fn remove(&mut self, seq: u64) -> Option<Pending> {
        let pending = self.pending.remove(&seq)?;
        self.queued.remove(&seq);
        if pending.responder.is_some() {
            self.bytes -= pending.command.len();
        }
        if let Some(number) = pending.batch
            && let Some(unsettled) = self.batches.get_mut(&number)
        {
            *unsettled -= 1;
            if *unsettled == 0 {
                self.batches.remove(&number);
            }
        }
        Some(pending)
    }
}

#[cfg(test)]
mod tests {
    use meta_types::Response;

    use super::*;

    fn in_flight(max_batches: usize) -> InFlight {
        let limits = ProposerOptions { max_commands: 10, max_bytes: 1000, max_batches };
        InFlight::new(limits, Bytes::from_static(b"register"))
    }

    fn done() -> Outcome {
        Outcome { revision: 1, result: Ok(Response::Done) }
    }

    fn seqs(taken: &OutgoingBatch) -> Vec<u64> {
        taken.commands.iter().map(|(seq, _)| *seq).collect()
    }

    #[test]
    fn the_registration_goes_first_and_alone() {
        let mut in_flight = in_flight(2);
        let (seq, _rx) = in_flight.add(Bytes::from_static(b"a")).unwrap();
        let first = in_flight.take().unwrap();
        assert_eq!((seqs(&first), first.low_water), (vec![REGISTRATION], REGISTRATION));
        assert!(in_flight.take().is_none(), "nothing is sent before the registration is applied");
        in_flight.settle(REGISTRATION, done());
        let second = in_flight.take().unwrap();
        assert_eq!((seqs(&second), second.low_water), (vec![seq], seq));
    }

    #[test]
    fn a_command_that_is_settled_just_after_its_timeout_is_not_reported_as_unsent() {
        let mut in_flight = in_flight(1);
        in_flight.take();
        in_flight.settle(REGISTRATION, done());
        let (applied, _response) = in_flight.add(Bytes::from_static(b"a")).unwrap();
        in_flight.take();
        let (queued, _response) = in_flight.add(Bytes::from_static(b"b")).unwrap();
        in_flight.settle(applied, done());
        assert!(in_flight.abandon(applied));
        assert!(!in_flight.abandon(queued));
    }

    #[test]
    fn a_single_caller_is_not_concurrent() {
        let mut in_flight = in_flight(1);
        in_flight.take();
        in_flight.settle(REGISTRATION, done());
        let (a, _a) = in_flight.add(Bytes::from_static(b"a")).unwrap();
        assert!(!in_flight.has_concurrent_callers());
        let (b, _b) = in_flight.add(Bytes::from_static(b"b")).unwrap();
        assert!(in_flight.has_concurrent_callers());
        in_flight.take();
        [a, b].into_iter().for_each(|seq| in_flight.settle(seq, done()));
        in_flight.add(Bytes::from_static(b"c")).unwrap();
        assert!(in_flight.has_concurrent_callers(), "the last batch had two commands");
        in_flight.take();
        assert!(!in_flight.has_concurrent_callers());
    }

    #[test]
    fn commands_queue_at_the_limit_of_batches_in_flight() {
        let mut in_flight = in_flight(1);
        in_flight.take();
        in_flight.settle(REGISTRATION, done());
        let (a, mut a_rx) = in_flight.add(Bytes::from_static(b"a")).unwrap();
        assert_eq!(seqs(&in_flight.take().unwrap()), [a]);
        let (b, _b) = in_flight.add(Bytes::from_static(b"b")).unwrap();
        let (c, _c) = in_flight.add(Bytes::from_static(b"c")).unwrap();
        assert!(in_flight.take().is_none());
        in_flight.settle(a, done());
        assert_eq!(a_rx.try_recv().unwrap(), Some(done()));
        assert_eq!(seqs(&in_flight.take().unwrap()), [b, c]);
    }

    #[test]
    fn a_small_batch_lingers_for_callers_that_just_got_a_response() {
        let mut in_flight = in_flight(2);
        in_flight.take();
        in_flight.settle(REGISTRATION, done());
        let propose = |in_flight: &mut InFlight| in_flight.add(Bytes::from_static(b"a")).unwrap().0;
        let both = [propose(&mut in_flight), propose(&mut in_flight)];
        assert_eq!(in_flight.due(), Due::Now, "no caller has had a response yet");
        in_flight.take().unwrap();
        both.into_iter().for_each(|seq| in_flight.settle(seq, done()));
        assert_eq!(in_flight.due(), Due::Nothing);
        propose(&mut in_flight);
        assert_eq!(in_flight.due(), Due::AfterLinger);
        let mut other = propose(&mut in_flight);
        assert_eq!(in_flight.due(), Due::Now);
        in_flight.take().unwrap();
        in_flight.settle(other, done());
        other = propose(&mut in_flight);
        assert_eq!(in_flight.due(), Due::AfterBatchInFlight, "a small batch waits for the one in flight");
        in_flight.settle(other - 2, done());
        assert_eq!(in_flight.due(), Due::AfterLinger);
        in_flight.end_linger();
        assert_eq!(in_flight.due(), Due::Now);
    }

    #[test]
    fn a_large_batch_does_not_linger() {
        let limits = ProposerOptions { max_commands: 200, max_bytes: 1 << 20, max_batches: 2 };
        let mut in_flight = InFlight::new(limits, Bytes::from_static(b"register"));
        in_flight.take();
        in_flight.settle(REGISTRATION, done());
        let fill_batch = |in_flight: &mut InFlight| {
            for _ in 0..LARGE_BATCH_COMMANDS {
                in_flight.add(Bytes::from_static(b"a")).unwrap();
            }
        };
        fill_batch(&mut in_flight);
        assert_eq!(in_flight.take().unwrap().commands.len(), LARGE_BATCH_COMMANDS);
        fill_batch(&mut in_flight);
        assert_eq!(
            in_flight.take().unwrap().commands.len(),
            LARGE_BATCH_COMMANDS,
            "a large batch does not wait"
        );
        fill_batch(&mut in_flight);
        assert_eq!(in_flight.due(), Due::Nothing, "max_batches is reached");
    }

    #[test]
    fn a_requeued_command_keeps_its_number_and_is_unknown_only_if_maybe_appended() {
        let mut in_flight = in_flight(1);
        in_flight.take();
        in_flight.settle(REGISTRATION, done());
        let (a, _a) = in_flight.add(Bytes::from_static(b"a")).unwrap();
        let (b, _b) = in_flight.add(Bytes::from_static(b"b")).unwrap();
        let number = in_flight.take().unwrap().number;
        in_flight.requeue(number, false);
        assert!(!in_flight.abandon(a), "certainly not appended");
        let again = in_flight.take().unwrap();
        assert_eq!((seqs(&again), again.low_water), (vec![b], b));
        in_flight.requeue(again.number, true);
        assert!(in_flight.abandon(b), "some log may hold it");
        assert_eq!(in_flight.low_water(), b + 1);
    }

    #[test]
    fn a_checkpoint_fails_only_the_commands_already_sent() {
        let mut in_flight = in_flight(1);
        in_flight.take();
        in_flight.settle(REGISTRATION, done());
        let (_, mut sent) = in_flight.add(Bytes::from_static(b"a")).unwrap();
        in_flight.take();
        let (b, mut waiting) = in_flight.add(Bytes::from_static(b"b")).unwrap();
        in_flight.fail_sent();
        assert_eq!(sent.try_recv().unwrap(), None);
        assert!(waiting.try_recv().is_err());
        assert_eq!(seqs(&in_flight.take().unwrap()), [b]);
    }

    #[test]
    fn a_registration_that_a_checkpoint_skipped_is_made_again_under_a_new_number() {
        let mut in_flight = in_flight(1);
        in_flight.take();
        let (a, _a) = in_flight.add(Bytes::from_static(b"a")).unwrap();
        in_flight.fail_sent();
        let again = in_flight.take().unwrap();
        assert_eq!((seqs(&again), again.low_water), (vec![a + 1], a));
        in_flight.settle(a + 1, done());
        assert_eq!(seqs(&in_flight.take().unwrap()), [a]);
    }

    #[test]
    fn the_byte_limit_rejects_commands_until_one_is_removed() {
        let mut in_flight = in_flight(1);
        let (big, _rx) = in_flight.add(vec![0; 990].into()).unwrap();
        assert_eq!(in_flight.add(vec![0; 20].into()).unwrap_err(), NotSent::Overloaded);
        assert!(!in_flight.abandon(big));
        assert!(in_flight.add(vec![0; 20].into()).is_ok());
    }
}
