//! Splits operations into actions on as few keys as possible, each with the interval in which it took effect.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meta_types::{
    Command, Compare, DeleteRangeRequest, KeyRange, KeyValue, LeaseId, Op, OpReply, PutRequest, RangeReply,
    RangeRequest, Revision, SortOrder, Txn, TxnReply,
};

use crate::checkers::matching::Matching;
use crate::checkers::replay::{Executed, Replay};
use crate::history::{History, Input, Operation, Outcome, Reply};

/// A step that took effect atomically at some point between `call` and `ret`.
#[derive(Debug, Clone)]
pub struct Action {
    pub call: Duration,
    /// `None` if the action may have taken effect at any later time, or never.
    pub ret: Option<Duration>,
    pub effect: Effect,
    /// The keys that it reads or writes.
    pub keys: BTreeSet<Bytes>,
    /// The order in which the search tries actions: by revision, then writes before reads. Never affects the verdict.
    pub hint: (Revision, bool),
}

/// An action's effect on the state, and what its client observed.
#[derive(Debug, Clone)]
pub enum Effect {
    /// A read observed this version of the key, or its absence.
    Read(Bytes, Option<Arc<KeyValue>>),
    /// A put. `saw` is the previous version, if the response contains it.
    Put { request: PutRequest, revision: Revision, saw: Option<Option<Arc<KeyValue>>> },
    /// A delete of one key. `was_there` is known if the response reveals it.
    Delete { key: Bytes, was_there: Option<bool> },
    /// Deletes the key if it is attached to the lease.
    DropLease { key: Bytes, lease: LeaseId },
    /// A transaction. `saw` is its response, if one arrived.
    Txn { txn: Box<Txn>, revision: Revision, saw: Option<Box<TxnReply>> },
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, called at {:?}, returned at {:?}", self.effect, self.call, self.ret)
    }
}

/// Returns the actions of a history.
pub fn of(replay: &Replay, history: &History, matching: &Matching) -> Vec<Action> {
    let mut splitter = Splitter { all_keys: all_keys(replay, history), actions: Vec::new() };
    for operation in &history.operations {
        match operation.input.is_read() {
            true => splitter.read(operation),
            false => splitter.write(operation),
        }
    }
    splitter.add_from_log(replay, history, matching);
    splitter.actions
}

/// Every key that was ever written or named.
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

/// Call time and return time.
type Span = (Duration, Option<Duration>);

struct Splitter {
    all_keys: BTreeSet<Bytes>,
    actions: Vec<Action>,
}

impl Splitter {
    fn add(&mut self, (call, ret): Span, revision: Revision, effect: Effect) {
        let keys = match &effect {
            Effect::Read(key, _) | Effect::Delete { key, .. } | Effect::DropLease { key, .. } => {
                [key.clone()].into()
            }
            Effect::Put { request, .. } => [request.key.clone()].into(),
            Effect::Txn { txn, .. } => self.keys_of(txn),
        };
        let hint = (revision, matches!(effect, Effect::Read(..)));
        self.actions.push(Action { call, ret, effect, keys, hint });
    }

    fn within(&self, range: &KeyRange) -> Vec<Bytes> {
        if range.is_single() {
            return vec![range.key.clone()];
        }
        self.all_keys.iter().filter(|key| range.contains(key)).cloned().collect()
    }

    fn keys_of(&self, txn: &Txn) -> BTreeSet<Bytes> {
        let mut keys: BTreeSet<Bytes> =
            txn.compare.iter().flat_map(|Compare { range, .. }| self.within(range)).collect();
        for op in txn.ops() {
            match op {
                Op::Range(RangeRequest { range, .. }) | Op::DeleteRange(DeleteRangeRequest { range, .. }) => {
                    keys.extend(self.within(range));
                }
                Op::Put(PutRequest { key, .. }) => keys.extend([key.clone()]),
                Op::Txn(inner) => keys.extend(self.keys_of(inner)),
            }
        }
        keys
    }

    /// Adds an acknowledged write, even if the log does not contain it.
    fn write(&mut self, operation: &Operation) {
        let Outcome::Ok { revision: Some(revision), reply } = &operation.outcome else { return };
        let (revision, span) = (*revision, (operation.call, operation.ret));
        match (&operation.input, reply) {
            (Input::Put(request), Reply::Put(reply)) => {
                let saw = request.prev_kv.then(|| reply.prev_kv.clone());
                self.add(span, revision, Effect::Put { request: request.clone(), revision, saw });
            }
            (Input::DeleteRange(request), Reply::DeleteRange(reply)) => {
                for key in self.within(&request.range) {
                    let single = request.range.is_single().then_some(reply.deleted > 0);
                    let seen = reply.prev_kvs.iter().any(|kv| kv.key == key);
                    let was_there = if request.prev_kv { Some(seen) } else { single };
                    self.add(span, revision, Effect::Delete { key, was_there });
                }
            }
            (Input::Txn(txn), Reply::Txn(reply)) => {
                let effect =
                    Effect::Txn { txn: Box::new(txn.clone()), revision, saw: Some(Box::new(reply.clone())) };
                self.add(span, revision, effect);
            }
            _ => {}
        }
    }

    /// Adds a successful read.
    fn read(&mut self, operation: &Operation) {
        let Outcome::Ok { revision: Some(revision), reply } = &operation.outcome else { return };
        let (revision, span) = (*revision, (operation.call, operation.ret));
        match (&operation.input, reply) {
            (Input::Range(request), Reply::Range(reply)) => {
                for effect in self.seen(request, reply) {
                    self.add(span, revision, effect);
                }
            }
            (Input::Txn(txn), Reply::Txn(reply)) if txn.is_read_only() && txn.compare.is_empty() => {
                for (op, reply) in txn.success.iter().zip(&reply.replies) {
                    if let (Op::Range(request), OpReply::Range(reply)) = (op, reply) {
                        for effect in self.seen(request, reply) {
                            self.add(span, revision, effect);
                        }
                    }
                }
            }
            _ => {}
        }
    }

    /// Turns a range response into one read per key. Historical and serializable reads do not constrain the order.
    fn seen(&self, request: &RangeRequest, reply: &RangeReply) -> Vec<Effect> {
        if request.serializable || request.revision > 0 || request.keys_only || request.count_only {
            return Vec::new();
        }
        let plain =
            RangeRequest { range: request.range.clone(), limit: request.limit, ..RangeRequest::default() };
        let sorted = RangeRequest { sort_order: SortOrder::Ascend, ..plain.clone() };
        let proves_absence = (*request == plain || *request == sorted) && !reply.more;
        let mut seen: Vec<Effect> =
            reply.kvs.iter().map(|kv| Effect::Read(kv.key.clone(), Some(kv.clone()))).collect();
        if proves_absence {
            let present: BTreeSet<&Bytes> = reply.kvs.iter().map(|kv| &kv.key).collect();
            let absent = self.within(&request.range).into_iter().filter(|key| !present.contains(key));
            seen.extend(absent.map(|key| Effect::Read(key, None)));
        }
        seen
    }

    /// Adds the effects known only from the log: writes with unknown outcome, revocations and expiries. Each took
    /// effect after the calls of all earlier commands in the log, and before the returns of all later ones.
    fn add_from_log(&mut self, replay: &Replay, history: &History, matching: &Matching) {
        let bounds = bounds(replay, history, matching);
        for (index, executed) in replay.executed.iter().enumerate() {
            let operation = matching.operation(index).map(|operation| &history.operations[operation]);
            if executed.outcome.result.is_err() {
                continue;
            }
            let (low, high) = bounds[index];
            let span = match operation {
                Some(operation) => {
                    (low.max(operation.call), operation.ret.filter(|_| operation.is_ok()).or(high))
                }
                None => (low, high),
            };
            let revision = executed.outcome.revision;
            let is_acknowledged = operation.is_some_and(Operation::is_ok);
            match &executed.command {
                Command::LeaseExpire { .. } | Command::LeaseRevoke { .. } => {
                    self.add_lease_end(executed, span)
                }
                _ if is_acknowledged => {}
                Command::Put(request) => {
                    self.add(span, revision, Effect::Put { request: request.clone(), revision, saw: None })
                }
                Command::DeleteRange(request) => {
                    for key in self.within(&request.range) {
                        self.add(span, revision, Effect::Delete { key, was_there: None });
                    }
                }
                Command::Txn(txn) => {
                    self.add(span, revision, Effect::Txn { txn: Box::new(txn.clone()), revision, saw: None })
                }
                _ => {}
            }
        }
    }

    fn add_lease_end(&mut self, executed: &Executed, span: Span) {
        let events = executed.events.iter().flat_map(|events| events.events.iter());
        for event in events {
            let Some(prev) = &event.prev else { continue };
            let effect = Effect::DropLease { key: prev.key.clone(), lease: prev.lease };
            self.add(span, event.kv.mod_revision, effect);
        }
    }
}

/// Returns for each command the latest call time up to it in the log, and the earliest return time from it on.
fn bounds(replay: &Replay, history: &History, matching: &Matching) -> Vec<(Duration, Option<Duration>)> {
    let acknowledged = |index: usize| {
        let operation = &history.operations[matching.operation(index)?];
        operation.is_ok().then_some((operation.call, operation.ret?))
    };
    let mut low = Duration::ZERO;
    let mut bounds: Vec<(Duration, Option<Duration>)> = Vec::new();
    for index in 0..replay.executed.len() {
        low = acknowledged(index).map_or(low, |(call, _)| low.max(call));
        bounds.push((low, None));
    }
    let mut high: Option<Duration> = None;
    for index in (0..replay.executed.len()).rev() {
        if let Some((_, ret)) = acknowledged(index) {
            high = Some(high.map_or(ret, |high| high.min(ret)));
        }
        bounds[index].1 = high;
    }
    bounds
}
