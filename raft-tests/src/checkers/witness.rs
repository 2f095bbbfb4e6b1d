//! Checks that the clients' history is linearizable, without a search. The revisions in the responses show the order in
//! which the store claims to have run the operations. This claimed order is the *witness*. The checker verifies the
//! witness against the replay of the committed log on the reference model, by four rules:
//!
//! 1. Correct responses: the revision in a response exists, and the response equals the model's at that revision.
//! 2. No stale reads: if A returned before B was called, B's revision is at least A's, and greater if B wrote.
//!    B is exempt if it is a serializable read. A may be any operation, or a watch response.
//! 3. Real-time order: if A returned before B was called, A's command precedes B's in the log.
//! 4. Historical reads: no read below an acknowledged compaction succeeds, only a compacted revision is rejected as
//!    compacted, and a revision that a client has seen is never rejected as a future revision.

use std::time::Duration;

use kv_types::{Op, OpReply, Rejection, Revision, Txn, TxnReply};

use super::exactly_once::{Matching, reply_matches};
use super::replay::Replay;
use super::{Finding, Findings};
use crate::history::{Failure, History, Input, Operation, Outcome, Reply, WatchMessage};

/// Checks the four rules. `matching` maps each write of the history to the index of its command in the log.
pub fn witness(replay: &Replay, history: &History, matching: &Matching) -> Vec<Finding> {
    let mut findings = Findings::new("witness");
    for (index, operation) in history.operations.iter().enumerate() {
        check_response(replay, operation, matching.command_index(index), &mut findings);
    }
    let mut checker = OrderChecker {
        replay,
        history,
        matching,
        findings,
        max_revision: 1, // The revision of an empty store.
        observed_at: Duration::ZERO,
        max_compaction: 0,
        last_command: None,
    };
    checker.run();
    checker.findings.into_vec()
}

/// Rule 1: correct responses. `command` is `None` for an operation that is not in the log, such as a read.
fn check_response(replay: &Replay, operation: &Operation, command: Option<usize>, findings: &mut Findings) {
    let Outcome::Ok { revision, reply } = &operation.outcome else { return };
    if let Some(revision) = revision.filter(|revision| !(1..=replay.revision()).contains(revision)) {
        let text = format!("{} got revision {revision}, which does not exist", operation.client);
        findings.add_as("phantom", operation.returned_at, text);
        return;
    }
    let is_correct = match (&operation.input, reply, revision, command) {
        (_, reply, _, Some(command)) => match &replay.executed[command].outcome.result {
            Ok(response) => reply_matches(reply, response),
            // A client that retries a revocation treats "lease not found" as success.
            Err(error) => {
                *error == Rejection::LeaseNotFound && matches!(operation.input, Input::LeaseRevoke(_))
            }
        },
        (Input::Range(request), Reply::Range(actual), Some(revision), None) => {
            request.revision <= *revision && *actual == replay.model.keys.range(request, *revision)
        }
        (Input::Txn(txn), Reply::Txn(actual), Some(revision), None) if txn.is_read_only() => {
            *actual == read_txn(replay, txn, *revision)
        }
        // The lease checker covers lease operations, and `exactly_once` reports writes that have no command.
        _ => true,
    };
    if !is_correct {
        let expected = describe_expected(replay, operation, command);
        let text = format!(
            "{} sent {:?} and got {reply:?} at revision {revision:?}, expected {expected}",
            operation.client, operation.input
        );
        findings.add_as("wrong-answer", operation.returned_at, text);
    }
}

fn read_txn(replay: &Replay, txn: &Txn, revision: Revision) -> TxnReply {
    let keys = &replay.model.keys;
    let succeeded = txn.compare.iter().all(|compare| keys.holds(compare, revision));
    let reply = |op: &Op| match op {
        Op::Range(request) => Some(OpReply::Range(keys.range(request, revision))),
        Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) => None,
    };
    TxnReply { succeeded, replies: txn.branch(succeeded).iter().filter_map(reply).collect() }
}

fn describe_expected(replay: &Replay, operation: &Operation, command_index: Option<usize>) -> String {
    let revision = operation.revision().unwrap_or(0);
    match (&operation.input, command_index) {
        (_, Some(command_index)) => format!("{:?}", replay.executed[command_index].outcome),
        (Input::Range(request), None) => format!("{:?}", replay.model.keys.range(request, revision)),
        (Input::Txn(txn), None) => format!("{:?}", read_txn(replay, txn, revision)),
        _ => "another response".into(),
    }
}

/// True if the operation must observe everything that was acknowledged before its call.
fn must_be_linearizable(input: &Input) -> bool {
    match input {
        Input::Range(request) => !request.serializable,
        Input::Txn(txn) => {
            let is_serializable = |op: &Op| matches!(op, Op::Range(request) if request.serializable);
            let mut ops = txn.ops().peekable();
            ops.peek().is_none() || !ops.all(is_serializable)
        }
        _ => true,
    }
}

enum TimelineEvent {
    Invoked(usize),
    Returned(usize),
    WatchDelivered(Revision),
}

/// Walks through the history in time order, and tracks the newest state that any client has observed.
struct OrderChecker<'a> {
    replay: &'a Replay,
    history: &'a History,
    matching: &'a Matching,
    findings: Findings,
    /// The highest revision in any response or watch so far.
    max_revision: Revision,
    /// When `max_revision` was first observed.
    observed_at: Duration,
    /// The highest acknowledged compaction.
    max_compaction: Revision,
    /// The last command, in log order, among the operations that have succeeded so far.
    last_command: Option<usize>,
}

impl OrderChecker<'_> {
    fn run(&mut self) {
        // The `u8` breaks ties in time: calls (0) sort before responses (1), so the two count as concurrent.
        let mut timeline: Vec<(Duration, u8, TimelineEvent)> = Vec::new();
        for (index, operation) in self.history.operations.iter().enumerate() {
            timeline.push((operation.invoked_at, 0, TimelineEvent::Invoked(index)));
            if let Some(returned_at) = operation.returned_at {
                timeline.push((returned_at, 1, TimelineEvent::Returned(index)));
            }
        }
        for response in self.history.watches.iter().flat_map(|watch| &watch.responses) {
            if let WatchMessage::Events { revision, .. } | WatchMessage::Progress { revision } =
                &response.message
            {
                timeline.push((response.received_at, 1, TimelineEvent::WatchDelivered(*revision)));
            }
        }
        timeline.sort_by_key(|(time, order, _)| (*time, *order));
        for (time, _, event) in timeline {
            match event {
                TimelineEvent::Invoked(index) => self.on_invocation(index),
                TimelineEvent::Returned(index) => self.on_return(index),
                TimelineEvent::WatchDelivered(revision) => self.observe_revision(revision, time),
            }
        }
    }

    fn observe_revision(&mut self, revision: Revision, time: Duration) {
        if revision > self.max_revision {
            (self.max_revision, self.observed_at) = (revision, time);
        }
    }

    /// Checks rule 3 (real-time order) itself, and calls the checks of rules 2 and 4.
    fn on_invocation(&mut self, index: usize) {
        let operation = &self.history.operations[index];
        let command_index = self.matching.command_index(index);
        self.check_not_stale(operation, command_index);
        if let (Some(command_index), Some(last_command)) = (command_index, self.last_command)
            && command_index < last_command
        {
            let text = format!(
                "{:?} was called after {:?} had returned, but is before it in the log",
                operation.input, self.replay.executed[last_command].command
            );
            self.findings.add_as("real-time", operation.returned_at, text);
        }
        self.check_historical_read(operation);
    }

    /// Rule 2: no stale reads.
    fn check_not_stale(&mut self, operation: &Operation, command_index: Option<usize>) {
        if !must_be_linearizable(&operation.input) {
            return;
        }
        let wrote = command_index.is_some_and(|index| !self.replay.executed[index].events.is_empty());
        let logged_revision =
            command_index.filter(|_| wrote).map(|index| self.replay.executed[index].outcome.revision);
        let Some(revision) = operation.revision().or(logged_revision) else { return };
        if revision < self.max_revision || (wrote && revision == self.max_revision) {
            let text = format!(
                "{} got revision {revision} at {:?}, after revision {} was seen at {:?}: {:?}",
                operation.client, operation.invoked_at, self.max_revision, self.observed_at, operation.input
            );
            self.findings.add_as("stale", operation.returned_at, text);
        }
    }

    /// Rule 4: historical reads.
    fn check_historical_read(&mut self, operation: &Operation) {
        let Input::Range(request) = &operation.input else { return };
        if request.serializable || request.revision <= 0 {
            return;
        }
        let requested = request.revision;
        let text = match &operation.outcome {
            Outcome::Ok { .. } if requested < self.max_compaction => {
                format!("revision {requested} was read after a compaction to {}", self.max_compaction)
            }
            Outcome::Failed(Failure::Compacted { compact_revision }) if requested >= *compact_revision => {
                format!("revision {requested} was rejected as compacted to {compact_revision}")
            }
            Outcome::Failed(Failure::Compacted { compact_revision })
                if *compact_revision > self.replay.compact_revision() =>
            {
                format!(
                    "revision {requested} was rejected as compacted, but no compaction reached {compact_revision}"
                )
            }
            Outcome::Failed(Failure::Rejected { message, .. })
                if *message == Rejection::FutureRevision.to_string() && requested <= self.max_revision =>
            {
                format!(
                    "revision {requested} was rejected as future, but {} was already seen",
                    self.max_revision
                )
            }
            _ => return,
        };
        self.findings.add_as("history", operation.returned_at, text);
    }

    fn on_return(&mut self, index: usize) {
        let operation = &self.history.operations[index];
        if let Some(revision) = operation.revision() {
            self.observe_revision(revision, operation.returned_at.unwrap_or_default());
        }
        match (&operation.input, &operation.outcome) {
            (Input::Compact(revision), Outcome::Ok { .. }) => {
                self.max_compaction = self.max_compaction.max(*revision)
            }
            (_, Outcome::Ok { .. }) => {}
            (_, Outcome::Failed(_) | Outcome::Unknown) => return,
        }
        if let Some(command_index) = self.matching.command_index(index) {
            self.last_command = self.last_command.max(Some(command_index));
        }
    }
}
