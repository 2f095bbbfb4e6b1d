//! Detects duplicate writes in a transaction branch and its nested transactions, so that no revision writes a key
//! twice.
//!
//! Operations that can run together must not put a key twice, or both put and delete it. The two branches of a nested
//! transaction never run together. Overlapping deletes are allowed, because the second finds nothing. etcd makes the
//! same check but accepts a nested delete that follows a nested put of its key. Here the order does not matter.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::{KeyRange, Op, Rejection};

/// The keys and ranges that a branch may write, borrowed from the transaction.
#[derive(Default)]
pub(crate) struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Vec<&'a KeyRange>,
}

impl<'a> Writes<'a> {
    /// Collects a branch's writes, and rejects a key that is written twice.
    pub(crate) fn of(branch: &'a [Op]) -> Result<Self, Rejection> {
        let mut writes = Self::default();
        for op in branch {
            match op {
                Op::Range(_) => {}
                Op::Put(put) => writes.put(&put.key)?,
                Op::DeleteRange(delete) => writes.delete(&delete.range)?,
                Op::Txn(txn) => {
                    let either = Self::of(&txn.success)?.merged(Self::of(&txn.failure)?);
                    writes = writes.merged_without_conflict(either)?;
                }
            }
        }
        Ok(writes)
    }

    fn put(&mut self, key: &'a Bytes) -> Result<(), Rejection> {
        let deleted = self.deletes.iter().any(|range| range.contains(key));
        if deleted || !self.puts.insert(key) { Err(Rejection::DuplicateKey) } else { Ok(()) }
    }

    fn delete(&mut self, range: &'a KeyRange) -> Result<(), Rejection> {
        if self.puts_in(range) {
            return Err(Rejection::DuplicateKey);
        }
        self.deletes.push(range);
        Ok(())
    }

    fn puts_in(&self, range: &KeyRange) -> bool {
        self.puts.range::<&Bytes, _>(&range.key..).next().is_some_and(|key| range.contains(key))
    }

    /// Combines the writes of operations that run together, and rejects a conflict between them.
    fn merged_without_conflict(self, other: Self) -> Result<Self, Rejection> {
        let (few, many) = if self.puts.len() < other.puts.len() { (&self, &other) } else { (&other, &self) };
        let twice = few.puts.iter().any(|key| many.puts.contains(key))
            || self.deletes.iter().any(|range| other.puts_in(range))
            || other.deletes.iter().any(|range| self.puts_in(range));
        if twice { Err(Rejection::DuplicateKey) } else { Ok(self.merged(other)) }
    }

    fn merged(self, other: Self) -> Self {
        let (mut many, few) = if self.puts.len() < other.puts.len() { (other, self) } else { (self, other) };
        many.puts.extend(few.puts);
        many.deletes.extend(few.deletes);
        many
    }
}
