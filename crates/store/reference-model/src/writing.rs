//! Validates commands, and applies puts, deletes and transactions to the reference model, a naive etcd keyspace.

use std::sync::Arc;

use bytes::Bytes;
use kv_types::limits::MAX_LEASE_TTL_S;
use kv_types::{
    Command, DeleteRangeReply, DeleteRangeRequest, Event, EventKind, KeyRange, KeyValue, Leaf, Op, OpReply,
    PutReply, PutRequest, Rejection, Response, Revision, RevisionEvents, Txn, TxnReply,
};

use super::Effect;
use super::keyspace::{Keyspace, NEWEST, in_range};
use super::leases::Leases;

/// The writes of one revision. Reads at `NEWEST` see each write at once, but only `finish` advances the revision.
pub(super) struct Write<'a> {
    keys: &'a mut Keyspace,
    events: Vec<Event>,
}

impl<'a> Write<'a> {
    pub(super) fn new(keys: &'a mut Keyspace) -> Self {
        Self { keys, events: Vec::new() }
    }

    fn add(&mut self, kind: EventKind, kv: KeyValue, prev: Option<Arc<KeyValue>>) {
        let kv = Arc::new(kv);
        self.keys.versions.entry(kv.key.clone()).or_default().push(kv.clone());
        self.events.push(Event { kind, kv, prev });
    }

    pub(super) fn put(&mut self, request: &PutRequest) -> PutReply {
        let revision = self.keys.revision + 1;
        let prev = self.keys.version_at(&request.key, NEWEST).cloned();
        let mut kv = KeyValue {
            key: request.key.clone(),
            value: request.value.clone(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: request.lease,
        };
        if let Some(prev) = &prev {
            kv.create_revision = prev.create_revision;
            kv.version = prev.version + 1;
            if request.ignore_value {
                kv.value = prev.value.clone();
            }
            if request.ignore_lease {
                kv.lease = prev.lease;
            }
        }
        self.add(EventKind::Put, kv, prev.clone());
        PutReply { prev_kv: prev.filter(|_| request.prev_kv) }
    }

    pub(super) fn delete(&mut self, key: &Bytes) {
        if let Some(prev) = self.keys.version_at(key, NEWEST).cloned() {
            let mod_revision = self.keys.revision + 1;
            let kv = KeyValue { key: key.clone(), mod_revision, ..KeyValue::default() };
            self.add(EventKind::Delete, kv, Some(prev));
        }
    }

    pub(super) fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeReply {
        let kvs = self.keys.live(&request.range, NEWEST);
        kvs.iter().for_each(|kv| self.delete(&kv.key));
        let deleted = kvs.len() as i64;
        DeleteRangeReply { deleted, prev_kvs: if request.prev_kv { kvs } else { Vec::new() } }
    }

    /// Advances the store's revision if anything was written, and returns the events.
    pub(super) fn finish(self) -> Vec<RevisionEvents> {
        if self.events.is_empty() {
            return Vec::new();
        }
        self.keys.revision += 1;
        let events = RevisionEvents { revision: self.keys.revision, events: self.events.into() };
        self.keys.events.push(events.clone());
        vec![events]
    }
}

/// Runs a transaction atomically: every check that could reject it comes before its first write.
pub(super) fn run_txn(keys: &mut Keyspace, leases: &Leases, txn: &Txn) -> Effect {
    check_branch(keys, leases, txn)?;
    let start_revision = keys.revision;
    let mut write = keys.begin();
    let reply = run_branch(&mut write, txn, start_revision);
    Ok((Response::Txn(reply), write.finish()))
}

/// Checks the operations of the selected branch against the current state, without running them.
fn check_branch(keys: &Keyspace, leases: &Leases, txn: &Txn) -> Result<(), Rejection> {
    let succeeded = txn.compare.iter().all(|compare| keys.holds(compare, NEWEST));
    txn.branch(succeeded).iter().try_for_each(|op| match op {
        Op::Range(request) => keys.check_range_in_txn(request),
        Op::Put(request) => keys.check_put(request, leases),
        Op::DeleteRange(_) => Ok(()),
        Op::Txn(inner) => check_branch(keys, leases, inner),
    })
}

/// Runs the branch that the comparisons select. Nested comparisons also see the state before the transaction.
fn run_branch(write: &mut Write<'_>, txn: &Txn, start_revision: Revision) -> TxnReply {
    let succeeded = txn.compare.iter().all(|compare| write.keys.holds(compare, start_revision));
    let mut replies = Vec::new();
    for op in txn.branch(succeeded) {
        replies.push(match op {
            Op::Range(request) => OpReply::Range(write.keys.range(request, NEWEST)),
            Op::Put(request) => OpReply::Put(write.put(request)),
            Op::DeleteRange(request) => OpReply::DeleteRange(write.delete_range(request)),
            Op::Txn(inner) => OpReply::Txn(run_branch(write, inner, start_revision)),
        });
    }
    TxnReply { succeeded, replies }
}

/// Rejects a command that is invalid in any state.
pub(super) fn check_command(command: &Command) -> Result<(), Rejection> {
    match command {
        Command::Put(put) => check_put_fields(put),
        Command::DeleteRange(delete) => check_key(&delete.range),
        Command::Txn(txn) => {
            check_txn(txn)?;
            check_duplicate_keys(&txn.leaves())
        }
        Command::LeaseGrant { id, .. } if *id == 0 => Err(Rejection::LeaseNotFound),
        Command::LeaseGrant { ttl, .. } if *ttl > MAX_LEASE_TTL_S => Err(Rejection::LeaseTtlTooLarge),
        _ => Ok(()),
    }
}

fn check_key(range: &KeyRange) -> Result<(), Rejection> {
    if range.key.is_empty() {
        return Err(Rejection::EmptyKey);
    }
    Ok(())
}

fn check_put_fields(put: &PutRequest) -> Result<(), Rejection> {
    match put {
        PutRequest { key, .. } if key.is_empty() => Err(Rejection::EmptyKey),
        PutRequest { ignore_value: true, value, .. } if !value.is_empty() => Err(Rejection::ValueProvided),
        PutRequest { ignore_lease: true, lease, .. } if *lease != 0 => Err(Rejection::LeaseProvided),
        _ => Ok(()),
    }
}

fn check_txn(txn: &Txn) -> Result<(), Rejection> {
    txn.compare.iter().try_for_each(|compare| check_key(&compare.range))?;
    txn.ops().try_for_each(|op| match op {
        Op::Txn(inner) => check_txn(inner),
        Op::Range(request) => check_key(&request.range),
        Op::DeleteRange(request) => check_key(&request.range),
        Op::Put(request) => check_put_fields(request),
    })
}

/// Rejects a transaction that could put a key twice, or both put and delete it. `leaves` are its operations, including
/// the nested ones. `runs_with` is false for two operations in opposite branches, and for an operation and itself.
fn check_duplicate_keys(leaves: &[Leaf<'_>]) -> Result<(), Rejection> {
    let conflicts = |one: &Leaf<'_>, other: &Leaf<'_>| match (one.op, other.op) {
        (Op::Put(one), Op::Put(other)) => one.key == other.key,
        (Op::Put(put), Op::DeleteRange(delete)) => in_range(&delete.range, &put.key),
        _ => false,
    };
    let has_conflict =
        |one: &Leaf<'_>| leaves.iter().any(|other| one.runs_with(other) && conflicts(one, other));
    if leaves.iter().any(has_conflict) { Err(Rejection::DuplicateKey) } else { Ok(()) }
}
