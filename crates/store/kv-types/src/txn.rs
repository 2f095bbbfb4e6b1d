//! Defines transactions: compares, a success and a failure branch, and their responses. Transactions can be nested.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::{
    DeleteRangeReply, DeleteRangeRequest, KeyRange, LeaseId, PutReply, PutRequest, RangeReply, RangeRequest,
    Revision,
};

/// The operator of a compare. The stored value is on the left, and the given value on the right.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareResult {
    /// Stored == given.
    Equal,
    /// Stored > given.
    Greater,
    /// Stored < given.
    Less,
    /// Stored != given.
    NotEqual,
}

/// The field that a compare tests, and the value that it is compared with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareTarget {
    /// The version; 0 for a missing key.
    Version(i64),
    /// The create revision; 0 for a missing key.
    CreateRevision(Revision),
    /// The modification revision; 0 for a missing key.
    ModRevision(Revision),
    /// The value; always false on a missing key.
    Value(Bytes),
    /// The lease; 0 for a missing key or none.
    Lease(LeaseId),
}

/// A precondition of a transaction. Over a range, it holds if every key passes. A range without keys is compared as a
/// missing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys to test.
    pub range: KeyRange,
    /// The comparison operator.
    pub result: CompareResult,
    /// The tested field and the given value.
    pub target: CompareTarget,
}

impl Compare {
    fn new(range: KeyRange, result: CompareResult, target: CompareTarget) -> Self {
        Self { range, result, target }
    }

    /// Requires that the key does not exist.
    pub fn absent(key: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::one(key), CompareResult::Equal, CompareTarget::CreateRevision(0))
    }

    /// Requires that the key exists.
    pub fn exists(key: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::one(key), CompareResult::Greater, CompareTarget::CreateRevision(0))
    }

    /// Requires that the key was last written at `revision`. With 0, the key must not exist.
    pub fn unchanged(key: impl Into<Bytes>, revision: Revision) -> Self {
        Self::new(KeyRange::one(key), CompareResult::Equal, CompareTarget::ModRevision(revision))
    }

    /// Requires that the key was created at `revision`, for example to check that an incarnation or epoch is current.
    pub fn created_at(key: impl Into<Bytes>, revision: Revision) -> Self {
        Self::new(KeyRange::one(key), CompareResult::Equal, CompareTarget::CreateRevision(revision))
    }

    /// Requires that the key created at `revision` has since been deleted or recreated.
    pub fn not_created_at(key: impl Into<Bytes>, revision: Revision) -> Self {
        Self::new(KeyRange::one(key), CompareResult::NotEqual, CompareTarget::CreateRevision(revision))
    }

    /// Requires that no key starts with `prefix`.
    pub fn empty_prefix(prefix: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::prefix(prefix), CompareResult::Equal, CompareTarget::CreateRevision(0))
    }
}

/// One operation of a branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Reads a range.
    Range(RangeRequest),
    /// Writes a key.
    Put(PutRequest),
    /// Deletes a range.
    DeleteRange(DeleteRangeRequest),
    /// Runs a nested transaction. Its compares are evaluated together with the outer ones, before any write.
    Txn(Txn),
}

impl Op {
    /// Builds a put without a lease.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
    }

    /// Builds a put that attaches the key to `lease`.
    pub fn put_leased(key: impl Into<Bytes>, value: impl Into<Bytes>, lease: LeaseId) -> Self {
        Self::Put(PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() })
    }

    /// Builds a delete of one key.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::DeleteRange(DeleteRangeRequest { range: KeyRange::one(key), prev_kv: false })
    }

    /// Builds a read of one key.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self::Range(RangeRequest::get(key))
    }
}

/// A transaction. It runs `success` if every compare holds and `failure` otherwise, atomically and in one revision.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Txn {
    /// The conditions, all of which must hold.
    pub compare: Vec<Compare>,
    /// The operations to run if all compares hold.
    pub success: Vec<Op>,
    /// The operations to run otherwise.
    pub failure: Vec<Op>,
}

impl Txn {
    /// The operations of both branches, without those inside nested transactions.
    pub fn ops(&self) -> impl Iterator<Item = &Op> {
        self.success.iter().chain(&self.failure)
    }

    /// The branch that runs if the compares hold, or the other one.
    pub fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.success } else { &self.failure }
    }

    /// True if both branches contain only ranges, so that no proposal is needed. As in etcd, a transaction with a
    /// nested transaction is always proposed.
    pub fn is_read_only(&self) -> bool {
        self.ops().all(|op| matches!(op, Op::Range(_)))
    }

    /// Returns the ranges, puts and deletes of both branches, including those of nested transactions.
    pub fn leaves(&self) -> Vec<Leaf<'_>> {
        let mut leaves = Vec::new();
        self.collect_leaves(&[], 0, &mut leaves);
        leaves
    }

    fn collect_leaves<'a>(&'a self, path: &[(usize, bool)], index: usize, leaves: &mut Vec<Leaf<'a>>) {
        for succeeded in [true, false] {
            let path = [path, &[(index, succeeded)]].concat();
            for (index, op) in self.branch(succeeded).iter().enumerate() {
                match op {
                    Op::Txn(inner) => inner.collect_leaves(&path, index, leaves),
                    Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => {
                        leaves.push(Leaf { path: [&path[..], &[(index, true)]].concat(), op });
                    }
                }
            }
        }
    }
}

/// A range, put or delete at any depth of a transaction. See [`Txn::leaves`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaf<'a> {
    /// The path from the root: for each level, the index within the parent's branch and the branch that is taken.
    path: Vec<(usize, bool)>,
    /// The range, put or delete.
    pub op: &'a Op,
}

impl Leaf<'_> {
    /// True if one execution can run both operations. That is the case if their paths diverge within one branch, and
    /// not into the two branches of one transaction.
    pub fn runs_with(&self, other: &Leaf<'_>) -> bool {
        let fork = self.path.iter().zip(&other.path).find(|(one, other)| one != other);
        fork.is_some_and(|((one, _), (other, _))| one != other)
    }
}

/// The response to one operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpReply {
    /// The response to a range.
    Range(RangeReply),
    /// The response to a put.
    Put(PutReply),
    /// The response to a delete.
    DeleteRange(DeleteRangeReply),
    /// The response to a nested transaction.
    Txn(TxnReply),
}

/// The response to a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TxnReply {
    /// True if the success branch ran.
    pub succeeded: bool,
    /// The responses to that branch's operations, in order.
    pub replies: Vec<OpReply>,
}
