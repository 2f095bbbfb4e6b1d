//! Checks linearizability in one pass, using the revision in each response as a witness of the order.
//!
//! 1. Correct responses: a response's revision exists. A read equals the replay at that revision, and the response to a
//!    write equals the model's.
//! 2. No stale reads: if A returned before B was called, B's revision is at least A's, and greater if B wrote.
//!    Serializable reads may lag, but every later linearizable operation sees what they or a watch have seen.
//! 3. Real-time order: if A returned before B was called, A's command precedes B's in the log.
//! 4. Historical reads: no read below an acknowledged compaction succeeds, and a revision that a client has seen is
//!    never rejected as a future revision.

use std::time::Duration;

use meta_types::{Op, OpReply, Rejection, Revision, Txn, TxnReply};

use super::matching::{Matching, is_reply};
use super::replay::Replay;
use super::{Finding, Findings};
use crate::history::{Failure, History, Input, Operation, Outcome, Reply, WatchMessage};

/// Checks the four rules for every operation.
pub fn witness(replay: &Replay, history: &History, matching: &Matching) -> Vec<Finding> {
    let mut findings = Findings::of("witness");
    for (index, operation) in history.operations.iter().enumerate() {
        check_response(replay, operation, matching.executed(index), &mut findings);
    }
    let mut sweep = Sweep {
        replay,
        history,
        matching,
        findings,
        seen: 1,
        seen_at: Duration::ZERO,
        compacted: 0,
        last_command: None,
    };
    sweep.run();
    sweep.findings.into_vec()
}

/// Rule 1: correct responses.
fn check_response(replay: &Replay, operation: &Operation, executed: Option<usize>, findings: &mut Findings) {
    let Outcome::Ok { revision, reply } = &operation.outcome else { return };
    if let Some(revision) = revision.filter(|revision| !(1..=replay.revision()).contains(revision)) {
        let text = format!("{} got revision {revision}, which does not exist", operation.client);
        findings.add_as("phantom", operation.ret, text);
        return;
    }
    let is_correct = match (&operation.input, reply, revision, executed) {
        (_, reply, _, Some(executed)) => match &replay.executed[executed].outcome.result {
            Ok(response) => is_reply(reply, response),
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
        // The lease checker covers lease operations, and `Matching` has reported unmatched writes.
        _ => true,
    };
    if !is_correct {
        let expected = expected(replay, operation, executed);
        let text = format!(
            "{} sent {:?} and got {reply:?} at revision {revision:?}, expected {expected}",
            operation.client, operation.input
        );
        findings.add_as("wrong-answer", operation.ret, text);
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

fn expected(replay: &Replay, operation: &Operation, executed: Option<usize>) -> String {
    let revision = operation.revision().unwrap_or(0);
    match (&operation.input, executed) {
        (_, Some(executed)) => format!("{:?}", replay.executed[executed].outcome),
        (Input::Range(request), None) => format!("{:?}", replay.model.keys.range(request, revision)),
        (Input::Txn(txn), None) => format!("{:?}", read_txn(replay, txn, revision)),
        _ => "another response".into(),
    }
}

/// True if the operation must observe everything that was acknowledged before its call.
fn is_linearizable(input: &Input) -> bool {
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

/// An event of the sweep. Calls sort first, so a return and a call at the same time are concurrent.
enum Moment {
    Called(usize),
    Returned(usize),
    Watched(Revision),
}

/// Walks through the history in time order, and tracks the newest state that any client has observed.
struct Sweep<'a> {
    replay: &'a Replay,
    history: &'a History,
    matching: &'a Matching,
    findings: Findings,
    /// The highest revision in any response or watch so far.
    seen: Revision,
    /// When it was seen first.
    seen_at: Duration,
    /// The highest acknowledged compaction.
    compacted: Revision,
    /// The last command, in log order, among the operations that have succeeded so far.
    last_command: Option<usize>,
}

impl Sweep<'_> {
    fn run(&mut self) {
        let mut moments: Vec<(Duration, u8, Moment)> = Vec::new();
        for (index, operation) in self.history.operations.iter().enumerate() {
            moments.push((operation.call, 0, Moment::Called(index)));
            if let Some(ret) = operation.ret {
                moments.push((ret, 1, Moment::Returned(index)));
            }
        }
        for response in self.history.watches.iter().flat_map(|watch| &watch.responses) {
            if let WatchMessage::Events { revision, .. } | WatchMessage::Progress { revision } =
                &response.word
            {
                moments.push((response.at, 1, Moment::Watched(*revision)));
            }
        }
        moments.sort_by_key(|(time, order, _)| (*time, *order));
        for (now, _, moment) in moments {
            match moment {
                Moment::Called(index) => self.called(index),
                Moment::Returned(index) => self.returned(index),
                Moment::Watched(revision) => self.saw(revision, now),
            }
        }
    }

    fn saw(&mut self, revision: Revision, now: Duration) {
        if revision > self.seen {
            (self.seen, self.seen_at) = (revision, now);
        }
    }

    fn called(&mut self, index: usize) {
        let operation = &self.history.operations[index];
        let executed = self.matching.executed(index);
        self.check_not_stale(operation, executed);
        if let (Some(executed), Some(last_command)) = (executed, self.last_command)
            && executed < last_command
        {
            let text = format!(
                "{:?} was called after {:?} had returned, but is before it in the log",
                operation.input, self.replay.executed[last_command].command
            );
            self.findings.add_as("real-time", operation.ret, text);
        }
        self.check_historical_read(operation);
    }

    /// Rule 2: no stale reads.
    fn check_not_stale(&mut self, operation: &Operation, executed: Option<usize>) {
        if !is_linearizable(&operation.input) {
            return;
        }
        let wrote = executed.is_some_and(|executed| !self.replay.executed[executed].events.is_empty());
        let logged_revision =
            executed.filter(|_| wrote).map(|executed| self.replay.executed[executed].outcome.revision);
        let Some(revision) = operation.revision().or(logged_revision) else { return };
        if revision < self.seen || (wrote && revision == self.seen) {
            let text = format!(
                "{} got revision {revision} at {:?}, after revision {} was seen at {:?}: {:?}",
                operation.client, operation.call, self.seen, self.seen_at, operation.input
            );
            self.findings.add_as("stale", operation.ret, text);
        }
    }

    /// Rule 4: historical reads.
    fn check_historical_read(&mut self, operation: &Operation) {
        let Input::Range(request) = &operation.input else { return };
        if request.serializable || request.revision <= 0 {
            return;
        }
        let asked = request.revision;
        let text = match &operation.outcome {
            Outcome::Ok { .. } if asked < self.compacted => {
                format!("revision {asked} was read after a compaction to {}", self.compacted)
            }
            Outcome::Failed(Failure::Compacted { compact_revision }) if asked >= *compact_revision => {
                format!("revision {asked} was rejected as compacted to {compact_revision}")
            }
            Outcome::Failed(Failure::Compacted { compact_revision })
                if *compact_revision > self.replay.compacted() =>
            {
                format!(
                    "revision {asked} was rejected as compacted, but no compaction reached {compact_revision}"
                )
            }
            Outcome::Failed(Failure::Rejected { message, .. })
                if *message == Rejection::FutureRevision.to_string() && asked <= self.seen =>
            {
                format!("revision {asked} was rejected as future, but {} was already seen", self.seen)
            }
            _ => return,
        };
        self.findings.add_as("history", operation.ret, text);
    }

    fn returned(&mut self, index: usize) {
        let operation = &self.history.operations[index];
        if let Some(revision) = operation.revision() {
            self.saw(revision, operation.ret.unwrap_or_default());
        }
        match (&operation.input, &operation.outcome) {
            (Input::Compact(revision), Outcome::Ok { .. }) => self.compacted = self.compacted.max(*revision),
            (_, Outcome::Ok { .. }) => {}
            (_, Outcome::Failed(_) | Outcome::Unknown) => return,
        }
        if let Some(executed) = self.matching.executed(index) {
            self.last_command = self.last_command.max(Some(executed));
        }
    }
}
