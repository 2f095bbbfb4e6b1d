//! Proposes commands from any replica so that each is applied at most once.
//!
//! ```text
//!  propose -> fair backlog -> sequence number, batch -> local leader: stamp, append
//!                  \-> rejected as overload         \-> remote leader: forward over the peer connection
//!  local apply -> in-flight table -> outcome
//! ```
//!
//! The proposer is an *origin*: one boot of one member. Its first command registers it and retires the previous
//! boot; nothing else is sent until that is applied. A command keeps its sequence number across retries:
//!
//! * If the leader did not append the batch, it is sent again.
//! * If the batch was discarded, the connection broke or the leader changed, it is sent again. Should both copies
//!   commit, the state drops the second by its sequence number.
//! * If the caller's deadline passes, the result is "unknown" when a log may hold the command, else "not sent". The
//!   low-water mark advances, and the state rejects a copy that arrives later.
//! * If a checkpoint replaces the state, commands already sent are "unknown": their entries are never applied here.
//! * If this replica crashes, its next boot registers, and the state rejects commands not in the log by then.

use std::mem::ManuallyDrop;
use std::pin::pin;
use std::time::Duration;

use bytes::BytesMut;
use fair_queue::{Flow, Ticket};
use kv_types::codec::encode_body;
use kv_types::{Command, Origin, Outcome, Rejection};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::backlog::Waiter;
use super::in_flight::{Completion, InFlight, OutgoingBatch, Response};
use crate::config::ProposerOptions;
use crate::error::{NotSent, ProposeError};
use crate::types::payload;

/// Upper bound of the bytes that a batch adds to a single command.
const COMMAND_OVERHEAD: usize = 1024;
/// Longer timeouts are cut to this, because adding them to an `Instant` could overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// The origin of all commands that this boot of the replica proposes.
pub(crate) struct Proposer {
    origin: Origin,
    pub(crate) in_flight: Mutex<InFlight>,
    pub(crate) wake: Notify,
}

impl Proposer {
    pub(crate) fn new(origin: Origin, limits: ProposerOptions) -> Self {
        let registration = encode_body(&Command::RegisterOrigin).expect("a unit variant encodes");
        Self {
            origin,
            in_flight: Mutex::new(InFlight::new(limits, registration.into())),
            wake: Notify::new(),
        }
    }

    /// Proposes a command, and waits until this replica applies it. The timeout starts now, but nothing is sent until the
    /// future is polled. A command without a flow is the replica's own: it goes first, and is never rejected as overload.
    pub(crate) fn propose<'a>(
        &'a self,
        flow: Option<Flow>,
        command: &Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + Send + use<'a> {
        // Encode now, so that each of the many waiting futures holds only the bytes and not the command.
        let command = encode_body(command).ok();
        let since = Instant::now();
        let waiter = Waiter { flow, since, deadline: since + timeout.min(MAX_TIMEOUT) };
        async move {
            let fits = |command: &Vec<u8>| command.len() + COMMAND_OVERHEAD <= payload::MAX_BATCH_ENTRY_BYTES;
            let command = command.filter(fits).ok_or(ProposeError::NotSent(NotSent::TooLarge))?;
            let (ticket, mut response) = self.in_flight.lock().add(command.into(), waiter)?;
            let waiting = Waiting { proposer: self, ticket, waiter };
            self.wake.notify_one();
            let mut deadline = pin!(tokio::time::sleep_until(waiter.deadline));
            let result = tokio::select! {
                biased;
                result = &mut response => result.unwrap_or(Err(ProposeError::Stopped)),
                () = &mut deadline => return Err(waiting.time_out(response)),
            };
            match (waiting.into_completion(), result?) {
                (None, outcome) => Ok(outcome),
                (Some(complete), outcome) => tokio::select! {
                    biased;
                    outcome = complete(outcome) => outcome.ok_or(ProposeError::Unknown),
                    () = deadline => Err(ProposeError::Unknown),
                },
            }
        }
    }

    /// Delivers the outcomes of an applied batch to their callers, if the batch is from this origin.
    pub(crate) fn settle(
        &self,
        origin: Origin,
        outcomes: impl Iterator<Item = (u64, Outcome)>,
        completions: impl Iterator<Item = (u64, Completion)>,
    ) {
        if origin != self.origin {
            return;
        }
        let mut in_flight = self.in_flight.lock();
        completions.for_each(|(seq, completion)| in_flight.keep_completion(seq, completion));
        outcomes.for_each(|(seq, outcome)| in_flight.settle(seq, outcome));
        drop(in_flight);
        self.wake.notify_one();
    }

    /// Returns true if a batch has registered another boot of this member after this one. The state then rejects every
    /// command of this boot. Call it for each applied batch, in order and before [`Self::settle`].
    pub(crate) fn is_retired_by(&self, origin: Origin, outcomes: &[(u64, Outcome)]) -> bool {
        if origin.member != self.origin.member {
            return false;
        }
        let is_retired =
            |(_, outcome): &(u64, Outcome)| matches!(outcome.result, Err(Rejection::OriginRetired));
        if origin == self.origin {
            // A checkpoint skipped the other boot's registration, so this replica sees only the rejections.
            return outcomes.iter().any(is_retired);
        }
        // Only the current boot's commands are accepted. Until this boot has registered, that is an earlier boot.
        !outcomes.iter().all(is_retired) && self.in_flight.lock().is_registered()
    }

    /// Reports an unknown outcome for the commands already sent, after a checkpoint replaced the state.
    pub(crate) fn fail_sent(&self) {
        self.in_flight.lock().fail_sent();
        self.wake.notify_one();
    }

    /// Fails all pending and future proposals because the replica has stopped.
    pub(crate) fn close(&self) {
        self.in_flight.lock().close();
    }

    pub(crate) fn take(&self) -> Option<(u64, BytesMut)> {
        let OutgoingBatch { number, low_water, commands } = self.in_flight.lock().take()?;
        let commands = commands.iter().map(|(seq, command)| (*seq, command.as_ref()));
        Some((number, payload::batch(self.origin, low_water, commands)))
    }
}

/// A waiting caller. Dropping it removes its command from the in-flight table.
struct Waiting<'a> {
    proposer: &'a Proposer,
    ticket: Ticket,
    waiter: Waiter,
}

impl Waiting<'_> {
    /// Ends the wait for a command that has a result.
    fn into_completion(self) -> Option<Completion> {
        let waiting = ManuallyDrop::new(self);
        waiting.proposer.in_flight.lock().take_completion(waiting.ticket)
    }

    /// Ends the wait at the deadline.
    fn time_out(self, mut response: Response) -> ProposeError {
        let abandoned = ManuallyDrop::new(self).abandon();
        // Another thread may have rejected or settled the command since the deadline.
        abandoned.or_else(|| response.try_recv().ok()?.err()).unwrap_or(ProposeError::Unknown)
    }

    fn abandon(&self) -> Option<ProposeError> {
        let error = self.proposer.in_flight.lock().abandon(self.ticket, self.waiter);
        // This may have been the last command of a batch.
        self.proposer.wake.notify_one();
        error
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.abandon();
    }
}
