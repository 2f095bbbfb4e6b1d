//! Merges transactions into one, and splits its response.
//!
//! Reads are concatenated. Each write becomes a nested transaction, which has its own preconditions and outcome. The store
//! evaluates all preconditions before the first change, so a write joins only if no earlier member changes one of its
//! keys. The result is then that of applying the members in order.

use std::collections::HashSet;

use bytes::Bytes;
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{Op, OpReply, RangeRequest, Txn, TxnReply};

/// The most writes in a batch, and the most operations in each. Together they are within the store's limit.
const MAX_NESTED: usize = MAX_TXN_OPS / 2;
/// The most bytes of keys and values that a batch writes. It is far below the store's default limit on a request.
const MAX_BYTES: usize = 256 << 10;

/// The transactions that can share a request.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// It reads single keys and counts, so the number of operations bounds its response.
    Read,
    /// It compares, puts and deletes single keys.
    Write,
}

impl Kind {
    /// Returns `None` for a transaction that must be sent alone.
    pub(crate) fn of(txn: &Txn) -> Option<Self> {
        if !txn.failure.is_empty()
            || txn.success.is_empty()
            || txn.success.len().max(txn.compare.len()) > MAX_NESTED
        {
            return None;
        }
        if txn.compare.is_empty() && txn.success.iter().all(|op| small_read(op).is_some()) {
            return Some(Self::Read);
        }
        let compares_keys = txn.compare.iter().all(|compare| compare.range.is_single());
        (compares_keys && txn.success.iter().all(|op| written_key(op).is_some())).then_some(Self::Write)
    }

    /// Merges the first of `txns` with as many of the next as can join it.
    pub(crate) fn merge<'a>(self, txns: impl Iterator<Item = &'a Txn>) -> (Txn, Layout) {
        let (success, layout) = match self {
            Self::Read => merge_reads(txns),
            Self::Write => merge_writes(txns),
        };
        (Txn { success, ..Txn::default() }, layout)
    }
}

fn small_read(op: &Op) -> Option<&RangeRequest> {
    match op {
        // A serializable read must not wait for a quorum with the others.
        Op::Range(read) if !read.serializable && (read.range.is_single() || read.count_only) => Some(read),
        _ => None,
    }
}

fn written_key(op: &Op) -> Option<&Bytes> {
    match op {
        Op::Put(put) => Some(&put.key),
        Op::DeleteRange(delete) if delete.range.is_single() => Some(&delete.range.key),
        _ => None,
    }
}

fn merge_reads<'a>(txns: impl Iterator<Item = &'a Txn>) -> (Vec<Op>, Layout) {
    let (mut ops, mut members) = (Vec::new(), Vec::new());
    for txn in txns {
        if ops.len() + txn.success.len() > MAX_TXN_OPS {
            break;
        }
        let mut positions = Vec::new();
        for op in &txn.success {
            // Concurrent requests mostly read the same JAR and quota as the first.
            let of_first = members.first().map_or(0, Vec::len);
            let shared = ops[..of_first].iter().position(|earlier| earlier == op);
            positions.push(shared.unwrap_or(ops.len()));
            if shared.is_none() {
                ops.push(op.clone());
            }
        }
        members.push(positions);
    }
    (ops, Layout::Reads(members))
}

fn merge_writes<'a>(txns: impl Iterator<Item = &'a Txn>) -> (Vec<Op>, Layout) {
    let (mut ops, mut written, mut bytes) = (Vec::new(), HashSet::new(), 0);
    for txn in txns.take(MAX_NESTED) {
        let writes = txn.success.iter().filter_map(written_key);
        let mut used = txn.compare.iter().map(|compare| &compare.range.key).chain(writes.clone());
        for op in &txn.success {
            if let Op::Put(put) = op {
                bytes += put.key.len() + put.value.len();
            }
        }
        if !ops.is_empty() && (bytes > MAX_BYTES || used.any(|key| written.contains(key))) {
            break;
        }
        written.extend(writes);
        ops.push(Op::Txn(txn.clone()));
    }
    let layout = Layout::Writes(ops.len());
    (ops, layout)
}

/// Where the response to a merged transaction has the parts of its members.
pub(super) enum Layout {
    /// The positions of each member's operations.
    Reads(Vec<Vec<usize>>),
    /// The number of members.
    Writes(usize),
}

impl Layout {
    pub(crate) fn members(&self) -> usize {
        match self {
            Self::Reads(members) => members.len(),
            Self::Writes(count) => *count,
        }
    }

    /// Returns the response of each member, or `None` if `merged` does not match the request.
    pub(crate) fn split(&self, merged: TxnReply) -> Option<Vec<TxnReply>> {
        let of_read = |positions: &Vec<usize>| {
            let replies =
                positions.iter().map(|at| merged.replies.get(*at).cloned()).collect::<Option<_>>()?;
            Some(TxnReply { succeeded: true, replies })
        };
        let of_write = |reply| if let OpReply::Txn(nested) = reply { Some(nested) } else { None };
        match self {
            Self::Reads(members) => members.iter().map(of_read).collect(),
            Self::Writes(_) => merged.replies.into_iter().map(of_write).collect(),
        }
    }
}
