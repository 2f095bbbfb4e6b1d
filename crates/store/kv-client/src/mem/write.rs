//! Applies transactions. Each is validated completely before anything changes, and takes at most one revision.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::limits::{MAX_REQUEST_BYTES, MAX_TXN_OPS};
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, Event, EventKind, KeyValue, Leaf, Op, OpReply, PutReply,
    PutRequest, Rejection, Revision, Txn, TxnReply,
};

use super::state::State;

impl State {
    pub(crate) fn txn(&mut self, txn: &Txn) -> Result<TxnReply, Rejection> {
        check_txn(txn)?;
        let mut decided = VecDeque::new();
        self.decide(txn, &mut decided)?;
        let mut events = Vec::new();
        let reply = self.run(txn, &mut decided, self.revision + 1, &mut events);
        self.commit(events);
        Ok(reply)
    }

    /// Selects the branch of every transaction, outer ones first, and validates the operations that will run.
    fn decide(&self, txn: &Txn, decided: &mut VecDeque<bool>) -> Result<(), Rejection> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        decided.push_back(succeeded);
        txn.branch(succeeded).iter().try_for_each(|op| match op {
            Op::Txn(inner) => self.decide(inner, decided),
            op => self.check(op),
        })
    }

    fn run(
        &mut self,
        txn: &Txn,
        decided: &mut VecDeque<bool>,
        at: Revision,
        events: &mut Vec<Event>,
    ) -> TxnReply {
        let succeeded = decided.pop_front().unwrap_or_default();
        let mut replies = Vec::new();
        for op in txn.branch(succeeded) {
            replies.push(match op {
                Op::Range(request) => OpReply::Range(self.range(request)),
                Op::Put(request) => OpReply::Put(self.put(request, at, events)),
                Op::DeleteRange(request) => OpReply::DeleteRange(self.delete(request, at, events)),
                Op::Txn(inner) => OpReply::Txn(self.run(inner, decided, at, events)),
            });
        }
        TxnReply { succeeded, replies }
    }

    fn check(&self, op: &Op) -> Result<(), Rejection> {
        match op {
            Op::Range(request) => self.check_readable(request.revision),
            Op::Put(put) => {
                if put.lease != 0 && !self.leases.contains_key(&put.lease) {
                    return Err(Rejection::LeaseNotFound);
                }
                let must_exist = put.ignore_value || put.ignore_lease;
                if must_exist && !self.keys.contains_key(&put.key) {
                    return Err(Rejection::KeyNotFound);
                }
                Ok(())
            }
            Op::DeleteRange(_) | Op::Txn(_) => Ok(()),
        }
    }

    fn put(&mut self, request: &PutRequest, at: Revision, events: &mut Vec<Event>) -> PutReply {
        let prev = self.keys.get(&request.key).cloned();
        let old = prev.as_deref();
        let kv = Arc::new(KeyValue {
            key: request.key.clone(),
            value: match old {
                Some(old) if request.ignore_value => old.value.clone(),
                _ => request.value.clone(),
            },
            create_revision: old.map_or(at, |old| old.create_revision),
            mod_revision: at,
            version: old.map_or(1, |old| old.version + 1),
            lease: match old {
                Some(old) if request.ignore_lease => old.lease,
                _ => request.lease,
            },
        });
        self.keys.insert(request.key.clone(), Arc::clone(&kv));
        events.push(Event { kind: EventKind::Put, kv, prev: prev.clone() });
        PutReply { prev_kv: prev.filter(|_| request.prev_kv) }
    }

    fn delete(
        &mut self,
        request: &DeleteRangeRequest,
        at: Revision,
        events: &mut Vec<Event>,
    ) -> DeleteRangeReply {
        let keys: Vec<Bytes> = self.keys.keys().filter(|key| request.range.contains(key)).cloned().collect();
        let gone: Vec<Event> = keys.iter().filter_map(|key| self.remove(key, at)).collect();
        let prev_kvs =
            gone.iter().filter_map(|event| event.prev.clone()).filter(|_| request.prev_kv).collect();
        let deleted = gone.len() as i64;
        events.extend(gone);
        DeleteRangeReply { deleted, prev_kvs }
    }

    /// Removes a key and returns the delete event.
    pub(crate) fn remove(&mut self, key: &Bytes, at: Revision) -> Option<Event> {
        let prev = self.keys.remove(key)?;
        let kv = Arc::new(KeyValue { key: key.clone(), mod_revision: at, ..KeyValue::default() });
        Some(Event { kind: EventKind::Delete, kv, prev: Some(prev) })
    }
}

fn check_txn(txn: &Txn) -> Result<(), Rejection> {
    check_op_count(txn, MAX_TXN_OPS)?;
    let leaves = txn.leaves();
    leaves.iter().try_for_each(|leaf| check_shape(leaf.op))?;
    let put_bytes = leaves.iter().map(|leaf| match leaf.op {
        Op::Put(put) => put.key.len() + put.value.len(),
        Op::Range(_) | Op::DeleteRange(_) | Op::Txn(_) => 0,
    });
    if put_bytes.sum::<usize>() > MAX_REQUEST_BYTES {
        return Err(Rejection::RequestTooLarge);
    }
    let together = |(index, one): (usize, &Leaf<'_>)| {
        leaves[index + 1..].iter().any(|other| one.runs_with(other) && is_clash(one.op, other.op))
    };
    if leaves.iter().enumerate().any(together) { Err(Rejection::DuplicateKey) } else { Ok(()) }
}

fn check_op_count(txn: &Txn, max_ops: usize) -> Result<(), Rejection> {
    let most = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if most > max_ops {
        return Err(Rejection::TooManyOps);
    }
    if txn.compare.iter().any(|compare| compare.range.key.is_empty()) {
        return Err(Rejection::EmptyKey);
    }
    txn.ops().try_for_each(|op| match op {
        Op::Txn(inner) => check_op_count(inner, max_ops - most),
        Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => Ok(()),
    })
}

fn check_shape(op: &Op) -> Result<(), Rejection> {
    match op {
        Op::Range(request) if request.range.key.is_empty() => Err(Rejection::EmptyKey),
        Op::DeleteRange(request) if request.range.key.is_empty() => Err(Rejection::EmptyKey),
        Op::Put(request) if request.key.is_empty() => Err(Rejection::EmptyKey),
        Op::Put(request) if request.ignore_value && !request.value.is_empty() => {
            Err(Rejection::ValueProvided)
        }
        Op::Put(request) if request.ignore_lease && request.lease != 0 => Err(Rejection::LeaseProvided),
        Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) => Ok(()),
    }
}

/// True if both operations put the same key, or if one puts a key that the other deletes.
fn is_clash(one: &Op, other: &Op) -> bool {
    match (one, other) {
        (Op::Put(one), Op::Put(other)) => one.key == other.key,
        (Op::Put(put), Op::DeleteRange(delete)) | (Op::DeleteRange(delete), Op::Put(put)) => {
            delete.range.contains(&put.key)
        }
        _ => false,
    }
}
