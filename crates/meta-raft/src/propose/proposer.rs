//! Proposes commands from any replica so that each is applied at most once.
//!
//! ```text
//!  propose -> sequence number -> batch of queued commands -> local leader: stamp, append
//!                                                        \-> remote leader: forward over the peer connection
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

use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use meta_types::codec::encode_body;
use meta_types::{Command, Origin, Outcome, Rejection};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::in_flight::{CommandResult, Completion, InFlight, OutgoingBatch};
use crate::config::ProposerOptions;
use crate::error::{NotSent, ProposeError};
use crate::types::payload;

/// Upper bound of the bytes that a batch adds to a single command.
const COMMAND_OVERHEAD: usize = 1024;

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

    /// Proposes a command and waits until this replica applies it. Nothing is sent until the future is polled.
    pub(crate) fn propose<'a>(
        &'a self,
        command: &Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + Send + use<'a> {
        // Encode now, so that each of the many waiting futures holds only the bytes and not the command.
        let command = encode_body(command).ok();
        async move {
            let fits = |command: &Vec<u8>| command.len() + COMMAND_OVERHEAD <= payload::MAX_BATCH_ENTRY_BYTES;
            let command = command.filter(fits).ok_or(ProposeError::NotSent(NotSent::TooLarge))?;
            let (waiting, response) = self.queue(command.into())?;
            let mut deadline = pin!(tokio::time::sleep(timeout));
            let response = tokio::select! {
                biased;
                response = response => Ok(response),
                () = &mut deadline => Err(()),
            };
            match response {
                Ok(Ok(Some(outcome))) => match waiting.into_completion() {
                    None => Ok(outcome),
                    Some(complete) => tokio::select! {
                        biased;
                        outcome = complete(outcome) => outcome.ok_or(ProposeError::Unknown),
                        () = deadline => Err(ProposeError::Unknown),
                    },
                },
                Ok(Ok(None)) => Err(ProposeError::Unknown),
                Ok(Err(_)) => Err(ProposeError::Stopped),
                Err(_) if waiting.abandon() => Err(ProposeError::Unknown),
                Err(_) => Err(ProposeError::NotSent(NotSent::NoLeader)),
            }
        }
    }

    fn queue(&self, command: Bytes) -> Result<(Waiting<'_>, oneshot::Receiver<CommandResult>), ProposeError> {
        let mut in_flight = self.in_flight.lock();
        if in_flight.is_closed() {
            return Err(ProposeError::Stopped);
        }
        let (seq, response) = in_flight.add(command).map_err(ProposeError::NotSent)?;
        drop(in_flight);
        self.wake.notify_one();
        Ok((Waiting { proposer: self, seq }, response))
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
    seq: u64,
}

impl Waiting<'_> {
    /// Ends the wait for a command that was settled.
    fn into_completion(self) -> Option<Completion> {
        let waiting = std::mem::ManuallyDrop::new(self);
        waiting.proposer.in_flight.lock().take_completion(waiting.seq)
    }

    fn abandon(&self) -> bool {
        self.proposer.in_flight.lock().abandon(self.seq)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.abandon();
    }
}
