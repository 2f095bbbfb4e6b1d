//! Builds and executes plans. A plan is a transaction with preconditions, and the result to return if it commits.

mod guess;

use std::fmt;

use meta_client::{Kv, KvError, Record, Stored, TypedKey};
use meta_types::limits::MAX_TXN_OPS;
use meta_types::{Compare, CompareResult, CompareTarget, KeyRange, LeaseId, Op, Revision, Txn};
use thiserror::Error;

pub use self::guess::{carry_out_from, commit_guess};
use crate::refusal::{Class, Rejection};
use crate::view::{Scope, View};

#[doc(hidden)]
pub use crate::compat::Carried;

/// The number of planning attempts after which [`carry_out`] gives up on failing preconditions.
pub const MAX_REPLANS: u32 = 32;

/// The maximum size of the values in a batched transaction. It is far below the store's request size limit.
pub const MAX_SHARED_BYTES: usize = 256 << 10;

/// A transaction with preconditions, and the result if it commits. An empty plan writes nothing and only has a result.
pub struct Plan<T> {
    txn: Txn,
    result: Box<dyn FnOnce(Revision) -> T + Send>,
}

impl<T> fmt::Debug for Plan<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan").field("txn", &self.txn).finish_non_exhaustive()
    }
}

impl<T: Send + 'static> Plan<T> {
    /// Returns an empty plan, for a view that is already in the requested state.
    pub fn already(result: T) -> Self {
        Self { txn: Txn::default(), result: Box::new(move |_| result) }
    }
}

impl<T> Plan<T> {
    /// Returns the transaction to commit.
    pub fn txn(&self) -> &Txn {
        &self.txn
    }

    /// True if there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.txn.success.is_empty()
    }

    /// Returns the result, given the revision at which the transaction committed. For an empty plan, pass the view's.
    pub fn answer(self, revision: Revision) -> T {
        (self.result)(revision)
    }

    /// Adds `steps`, which must write other keys, to the transaction.
    pub(crate) fn and(self, steps: Steps) -> Self {
        Self { txn: Steps { txn: self.txn }.and(steps).txn, result: self.result }
    }

    /// Returns the transaction, to make it part of another.
    pub(crate) fn into_steps(self) -> Steps {
        Steps { txn: self.txn }
    }

    /// Transforms the result and keeps the transaction.
    pub fn map<U>(self, change: impl FnOnce(T) -> U + Send + 'static) -> Plan<U>
    where
        T: 'static,
    {
        let result = self.result;
        Plan { txn: self.txn, result: Box::new(move |revision| change(result(revision))) }
    }
}

impl Plan<()> {
    /// Plans `next` as if this plan had committed on `view`, and merges both into one transaction. `next` must write
    /// other keys, and must not store a revision of this plan's keys, which is not known yet.
    pub(crate) fn then<U>(
        self,
        view: &View,
        next: impl FnOnce(&View) -> Result<Plan<U>, Rejection>,
    ) -> Result<Plan<U>, Rejection> {
        let Plan { txn: later, result } = next(&view.after(&self.txn, view.revision() + 1))?;
        let mut txn = self.txn;
        for compare in later.compare {
            let writes_it = |op: &Op| matches!(op, Op::Put(put) if put.key == compare.range.key);
            let is_own = compare.range.is_single() && txn.success.iter().any(writes_it);
            if !is_own && !txn.compare.contains(&compare) {
                txn.compare.push(compare);
            }
        }
        txn.success.extend(later.success);
        Ok(Plan { txn, result })
    }
}

/// Builds a transaction from preconditions and effects.
#[derive(Debug, Clone, Default)]
pub struct Steps {
    txn: Txn,
}

impl Steps {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Precondition: the key is absent.
    pub fn absent<K: TypedKey>(mut self, key: &K) -> Self {
        self.txn.compare.push(Compare::absent(key.encode()));
        self
    }

    /// Precondition: the record has not changed since it was read.
    pub fn unchanged<K: TypedKey>(mut self, key: &K, read: &Stored<K::Value>) -> Self {
        self.txn.compare.push(Compare::unchanged(key.encode(), read.mod_revision));
        self
    }

    /// Precondition: the key has not changed since it was read, or is still absent.
    pub fn as_read<K: TypedKey>(self, key: &K, read: Option<&Stored<K::Value>>) -> Self {
        match read {
            Some(read) => self.unchanged(key, read),
            None => self.absent(key),
        }
    }

    /// Precondition: the key is as in `view`, whether it is readable, unreadable or absent.
    pub fn as_in<K: TypedKey>(mut self, view: &View, key: &K) -> Self {
        self.txn.compare.push(Compare::unchanged(key.encode(), crate::mod_revision(view, key)));
        self
    }

    /// Precondition: the key still has this create revision, such as an epoch or an incarnation.
    pub fn stands<K: TypedKey>(mut self, key: &K, generation: Revision) -> Self {
        self.txn.compare.push(Compare::created_at(key.encode(), generation));
        self
    }

    /// Precondition: the key is absent or has another create revision.
    pub fn gone<K: TypedKey>(mut self, key: &K, generation: Revision) -> Self {
        self.txn.compare.push(Compare::not_created_at(key.encode(), generation));
        self
    }

    /// Precondition: no key starts with the prefix.
    pub fn empty(mut self, prefix: &str) -> Self {
        self.txn.compare.push(Compare::empty_prefix(prefix.to_owned()));
        self
    }

    /// Precondition: no key other than `except` starts with the prefix.
    pub fn empty_except(mut self, prefix: &str, except: &str) -> Self {
        let end = meta_types::kv::prefix_end(prefix.as_bytes());
        for range in [
            KeyRange::between(prefix.to_owned(), except.to_owned()),
            KeyRange::between(format!("{except}\0"), end),
        ] {
            let target = CompareTarget::CreateRevision(0);
            self.txn.compare.push(Compare { range, result: CompareResult::Equal, target });
        }
        self
    }

    /// Precondition: no key with the prefix was put after `revision`.
    pub(crate) fn none_written_since(mut self, prefix: &str, revision: Revision) -> Self {
        let (range, target) = (KeyRange::prefix(prefix.to_owned()), CompareTarget::ModRevision(revision + 1));
        self.txn.compare.push(Compare { range, result: CompareResult::Less, target });
        self
    }

    /// Precondition: no key with the prefix was created after `revision`.
    pub(crate) fn none_created_since(mut self, prefix: &str, revision: Revision) -> Self {
        let range = KeyRange::prefix(prefix.to_owned());
        let target = CompareTarget::CreateRevision(revision + 1);
        self.txn.compare.push(Compare { range, result: CompareResult::Less, target });
        self
    }

    /// Effect: put the record.
    pub fn put<K: TypedKey>(self, key: &K, record: &K::Value) -> Self {
        self.put_leased(key, record, 0)
    }

    /// Effect: put the record and attach it to a lease.
    pub fn put_leased<K: TypedKey>(mut self, key: &K, record: &K::Value, lease: LeaseId) -> Self {
        let value = meta_client::record::to_bytes(record);
        self.txn.success.push(Op::put_leased(key.encode(), value, lease));
        self
    }

    /// Effect: delete the key.
    pub fn delete<K: TypedKey>(mut self, key: &K) -> Self {
        self.txn.success.push(Op::delete(key.encode()));
        self
    }

    /// Effect: delete every key with the prefix.
    pub fn delete_prefix(mut self, prefix: &str) -> Self {
        let range = KeyRange::prefix(prefix.to_owned());
        self.txn.success.push(Op::DeleteRange(meta_types::DeleteRangeRequest { range, prev_kv: false }));
        self
    }

    /// True if there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.txn.success.is_empty()
    }

    /// True if both fit into one transaction, within the store's operation limit and [`MAX_SHARED_BYTES`].
    pub fn has_room_for(&self, other: &Self) -> bool {
        let most = |part: fn(&Txn) -> usize| part(&self.txn) + part(&other.txn) <= MAX_TXN_OPS;
        most(|txn| txn.compare.len())
            && most(|txn| txn.success.len())
            && put_bytes(&self.txn) + put_bytes(&other.txn) <= MAX_SHARED_BYTES
    }

    /// Merges `other`, which must write different keys, into one atomic transaction.
    pub fn and(mut self, other: Self) -> Self {
        self.txn.compare.extend(other.txn.compare);
        self.txn.success.extend(other.txn.success);
        self
    }

    /// Applies `change` if `condition`.
    pub fn when(self, condition: bool, change: impl FnOnce(Self) -> Self) -> Self {
        if condition { change(self) } else { self }
    }

    /// Finishes the plan with a fixed result.
    pub fn answer<T: Send + 'static>(self, result: T) -> Plan<T> {
        self.answer_at(move |_| result)
    }

    /// Finishes the plan with a result that depends on the commit revision.
    pub fn answer_at<T>(self, result: impl FnOnce(Revision) -> T + Send + 'static) -> Plan<T> {
        Plan { txn: self.txn, result: Box::new(result) }
    }
}

/// Returns the total size of the values that a transaction puts.
fn put_bytes(txn: &Txn) -> usize {
    let bytes = txn.success.iter().map(|op| match op {
        Op::Put(put) => put.value.len(),
        // Plans contain no nested transactions.
        Op::Range(_) | Op::DeleteRange(_) | Op::Txn(_) => 0,
    });
    bytes.sum()
}

/// Adds a put that keeps the record attached to its current lease.
pub fn put_kept<K: TypedKey>(steps: Steps, key: &K, read: &Stored<K::Value>, record: &K::Value) -> Steps
where
    K::Value: Record,
{
    steps.put_leased(key, record, read.lease)
}

/// Runs a planner whose scope was selected from the record `known`. The result is `None` if the planner read outside that
/// scope because the record has changed since. With an unchanged record, such a read is a bug and remains an error.
#[doc(hidden)]
pub fn unless_stale<K: TypedKey<Value: PartialEq>, T: Send + 'static>(
    view: &View,
    (key, known): (&K, &K::Value),
    planner: impl FnOnce() -> Result<Plan<T>, Rejection>,
) -> Result<Plan<Option<T>>, Rejection> {
    match planner() {
        Ok(plan) => Ok(plan.map(Some)),
        Err(rejection)
            if rejection.class == Class::Internal
                && view.get(key)?.is_none_or(|stored| stored.value != *known) =>
        {
            Ok(Plan::already(None))
        }
        Err(rejection) => Err(rejection),
    }
}

/// Why [`carry_out`] failed.
#[derive(Debug, Clone, Error)]
pub enum Failure {
    /// The planner rejected the request.
    #[error(transparent)]
    Refused(#[from] Rejection),
    /// A call to the store failed. The error tells whether the outcome is unknown.
    #[error(transparent)]
    Store(#[from] KvError),
    /// Concurrent writers invalidated the plan [`MAX_REPLANS`] times.
    #[error("gave up after {MAX_REPLANS} attempts: concurrent writes kept changing the same records")]
    Contended,
}

/// The result of an executed plan, and the revision at which it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Executed<T> {
    /// The plan's result.
    pub answer: T,
    /// The revision of its transaction, or of the view if there was nothing to write.
    pub revision: Revision,
    /// False if there was nothing to write.
    pub wrote: bool,
}

/// Loads the scope, plans and commits. If a precondition fails, it plans again on a fresh view.
pub async fn carry_out<T: Send>(
    kv: &dyn Kv,
    scope: &Scope,
    planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
) -> Result<Executed<T>, Failure> {
    Ok(carry_out_from(kv, None, scope, planner).await?.0)
}
