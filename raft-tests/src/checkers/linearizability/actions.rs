//! Splits the clients' operations into *actions*, the steps that the linearizability search orders. A range read or delete
//! becomes one action per key, and a transaction that can write stays whole.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_types::{
    Command, Compare, DeleteRangeRequest, KeyRange, KeyValue, LeaseId, Op, OpReply, PutRequest, RangeReply,
    RangeRequest, Revision, SortOrder, Txn, TxnReply,
};

use crate::checkers::exactly_once::Matching;
use crate::checkers::replay::{Committed, Replay};
use crate::history::{History, Input, Operation, Outcome, Reply};

/// A step that took effect atomically at some point between `invoked_at` and `returned_at`.
#[derive(Debug, Clone)]
pub(crate) struct Action {
    pub invoked_at: Duration,
    /// `None` if the action may have taken effect at any later time, or never.
    pub returned_at: Option<Duration>,
    pub effect: Effect,
    pub keys: BTreeSet<Bytes>,
    /// (revision, is a read): the search tries actions in this order. The order affects only the number of steps.
    pub priority: (Revision, bool),
}

/// An action's effect on the state, and what its client observed.
#[derive(Debug, Clone)]
pub(crate) enum Effect {
    /// A read observed this version of the key, or its absence.
    Read(Bytes, Option<Arc<KeyValue>>),
    /// A put. `observed` is `None` if the client did not learn the previous version, `Some(None)` if it learned that
    /// the key did not exist, and otherwise the previous version.
    Put { request: PutRequest, revision: Revision, observed: Option<Option<Arc<KeyValue>>> },
    /// A delete of one key. `existed` is `None` if the response does not reveal whether the key existed.
    Delete { key: Bytes, existed: Option<bool> },
    /// The end of a lease, which deletes the key if the key is still attached to that lease.
    DeleteIfLeased { key: Bytes, lease: LeaseId },
    /// A transaction. `observed` is its response, if one arrived.
    Txn { txn: Box<Txn>, revision: Revision, observed: Option<Box<TxnReply>> },
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, called at {:?}, returned at {:?}", self.effect, self.invoked_at, self.returned_at)
    }
}

/// `replay` is the executed Raft log, and `matching` pairs its commands with the operations of `history`.
pub(crate) fn from_history(replay: &Replay, history: &History, matching: &Matching) -> Vec<Action> {
    let mut splitter = Splitter { all_keys: all_keys(replay, history), actions: Vec::new() };
    for operation in &history.operations {
        match operation.input.is_read() {
            true => splitter.add_read(operation),
            false => splitter.add_write(operation),
        }
    }
    splitter.add_from_log(replay, history, matching);
    splitter.actions
}

/// Returns every key that the log wrote, or that a request named as a single key.
fn all_keys(replay: &Replay, history: &History) -> BTreeSet<Bytes> {
    let written = replay.events_from(0).flat_map(|events| events.events.iter());
    let mut keys: BTreeSet<Bytes> = written.map(|event| event.kv.key.clone()).collect();
    for operation in &history.operations {
        match &operation.input {
            Input::Range(request) if request.range.is_single() => keys.extend([request.range.key.clone()]),
            Input::Put(request) => keys.extend([request.key.clone()]),
            Input::DeleteRange(request) if request.range.is_single() => {
                keys.extend([request.range.key.clone()])
            }
            Input::Txn(txn) => {
                let ranges = txn.compare.iter().map(|compare| &compare.range);
                keys.extend(ranges.filter(|range| range.is_single()).map(|range| range.key.clone()));
            }
            _ => {}
        }
    }
    keys
}

type Span = (Duration, Option<Duration>); // (invoked_at, returned_at)

struct Splitter {
    all_keys: BTreeSet<Bytes>,
    actions: Vec<Action>,
}

impl Splitter {
    fn add(&mut self, (invoked_at, returned_at): Span, revision: Revision, effect: Effect) {
        let keys = match &effect {
            Effect::Read(key, _) | Effect::Delete { key, .. } | Effect::DeleteIfLeased { key, .. } => {
                [key.clone()].into()
            }
            Effect::Put { request, .. } => [request.key.clone()].into(),
            Effect::Txn { txn, .. } => self.keys_of(txn),
        };
        let priority = (revision, matches!(effect, Effect::Read(..)));
        self.actions.push(Action { invoked_at, returned_at, effect, keys, priority });
    }

    fn keys_in(&self, range: &KeyRange) -> Vec<Bytes> {
        if range.is_single() {
            return vec![range.key.clone()];
        }
        self.all_keys.iter().filter(|key| range.contains(key)).cloned().collect()
    }

    fn keys_of(&self, txn: &Txn) -> BTreeSet<Bytes> {
        let mut keys: BTreeSet<Bytes> =
            txn.compare.iter().flat_map(|Compare { range, .. }| self.keys_in(range)).collect();
        for op in txn.ops() {
            match op {
                Op::Range(RangeRequest { range, .. }) | Op::DeleteRange(DeleteRangeRequest { range, .. }) => {
                    keys.extend(self.keys_in(range));
                }
                Op::Put(PutRequest { key, .. }) => keys.extend([key.clone()]),
                Op::Txn(inner) => keys.extend(self.keys_of(inner)),
            }
        }
        keys
    }

    /// Adds an acknowledged write, even if the log does not contain it.
    fn add_write(&mut self, operation: &Operation) {
        let Outcome::Ok { revision: Some(revision), reply } = &operation.outcome else { return };
        let (revision, span) = (*revision, (operation.invoked_at, operation.returned_at));
        match (&operation.input, reply) {
            (Input::Put(request), Reply::Put(reply)) => {
                let observed = request.prev_kv.then(|| reply.prev_kv.clone());
                self.add(span, revision, Effect::Put { request: request.clone(), revision, observed });
            }
            (Input::DeleteRange(request), Reply::DeleteRange(reply)) => {
                for key in self.keys_in(&request.range) {
                    let from_count = request.range.is_single().then_some(reply.deleted > 0);
                    let is_in_prev_kvs = reply.prev_kvs.iter().any(|kv| kv.key == key);
                    let existed = if request.prev_kv { Some(is_in_prev_kvs) } else { from_count };
                    self.add(span, revision, Effect::Delete { key, existed });
                }
            }
            (Input::Txn(txn), Reply::Txn(reply)) => {
                let observed = Some(Box::new(reply.clone()));
                self.add(span, revision, Effect::Txn { txn: Box::new(txn.clone()), revision, observed });
            }
            _ => {}
        }
    }

    fn add_read(&mut self, operation: &Operation) {
        let Outcome::Ok { revision: Some(revision), reply } = &operation.outcome else { return };
        let (revision, span) = (*revision, (operation.invoked_at, operation.returned_at));
        match (&operation.input, reply) {
            (Input::Range(request), Reply::Range(reply)) => {
                for effect in self.key_reads(request, reply) {
                    self.add(span, revision, effect);
                }
            }
            (Input::Txn(txn), Reply::Txn(reply)) if txn.is_read_only() && txn.compare.is_empty() => {
                for (op, reply) in txn.success.iter().zip(&reply.replies) {
                    if let (Op::Range(request), OpReply::Range(reply)) = (op, reply) {
                        for effect in self.key_reads(request, reply) {
                            self.add(span, revision, effect);
                        }
                    }
                }
            }
            _ => {}
        }
    }

    /// Turns a range response into one read per key. Historical and serializable reads do not constrain the order.
    fn key_reads(&self, request: &RangeRequest, reply: &RangeReply) -> Vec<Effect> {
        if request.serializable || request.revision > 0 || request.keys_only || request.count_only {
            return Vec::new();
        }
        // A response shows that the other keys are absent only if it is unfiltered and complete.
        let plain =
            RangeRequest { range: request.range.clone(), limit: request.limit, ..RangeRequest::default() };
        let sorted = RangeRequest { sort_order: SortOrder::Ascend, ..plain.clone() };
        let proves_absence = (*request == plain || *request == sorted) && !reply.more;
        let mut reads: Vec<Effect> =
            reply.kvs.iter().map(|kv| Effect::Read(kv.key.clone(), Some(kv.clone()))).collect();
        if proves_absence {
            let present: BTreeSet<&Bytes> = reply.kvs.iter().map(|kv| &kv.key).collect();
            let absent = self.keys_in(&request.range).into_iter().filter(|key| !present.contains(key));
            reads.extend(absent.map(|key| Effect::Read(key, None)));
        }
        reads
    }

    /// Adds the effects known only from the log: writes with unknown outcome, revocations and expiries.
    /// `bounds` derives their times from the acknowledged commands around them in the log.
    fn add_from_log(&mut self, replay: &Replay, history: &History, matching: &Matching) {
        let bounds = bounds(replay, history, matching);
        for (index, executed) in replay.executed.iter().enumerate() {
            let operation = matching.operation_index(index).map(|operation| &history.operations[operation]);
            if executed.outcome.result.is_err() {
                continue;
            }
            let (earliest, latest) = bounds[index];
            let start = operation.map_or(earliest, |op| earliest.max(op.invoked_at));
            let span = (start, operation.filter(|op| op.is_ok()).and_then(|op| op.returned_at).or(latest));
            let revision = executed.outcome.revision;
            let is_acknowledged = operation.is_some_and(Operation::is_ok);
            match &executed.command {
                Command::LeaseExpire { .. } | Command::LeaseRevoke { .. } => {
                    self.add_lease_end(executed, span)
                }
                _ if is_acknowledged => {} // `add_write` has added it.
                Command::Put(request) => self.add(
                    span,
                    revision,
                    Effect::Put { request: request.clone(), revision, observed: None },
                ),
                Command::DeleteRange(request) => {
                    for key in self.keys_in(&request.range) {
                        self.add(span, revision, Effect::Delete { key, existed: None });
                    }
                }
                Command::Txn(txn) => self.add(
                    span,
                    revision,
                    Effect::Txn { txn: Box::new(txn.clone()), revision, observed: None },
                ),
                _ => {}
            }
        }
    }

    fn add_lease_end(&mut self, executed: &Committed, span: Span) {
        let events = executed.events.iter().flat_map(|events| events.events.iter());
        for event in events {
            let Some(prev) = &event.prev else { continue };
            let effect = Effect::DeleteIfLeased { key: prev.key.clone(), lease: prev.lease };
            self.add(span, event.kv.mod_revision, effect);
        }
    }
}

/// Returns the interval in which each command took effect. It starts at the latest call of an acknowledged command at
/// or before it in the log. It ends at the earliest return of an acknowledged command at or after it in the log.
fn bounds(replay: &Replay, history: &History, matching: &Matching) -> Vec<(Duration, Option<Duration>)> {
    let acknowledged = |index: usize| {
        let operation = &history.operations[matching.operation_index(index)?];
        operation.is_ok().then_some((operation.invoked_at, operation.returned_at?))
    };
    let mut earliest = Duration::ZERO;
    let mut bounds: Vec<(Duration, Option<Duration>)> = Vec::new();
    for index in 0..replay.executed.len() {
        earliest = acknowledged(index).map_or(earliest, |(invoked_at, _)| earliest.max(invoked_at));
        bounds.push((earliest, None));
    }
    let mut latest: Option<Duration> = None;
    for index in (0..replay.executed.len()).rev() {
        if let Some((_, returned_at)) = acknowledged(index) {
            latest = Some(latest.map_or(returned_at, |latest| latest.min(returned_at)));
        }
        bounds[index].1 = latest;
    }
    bounds
}
