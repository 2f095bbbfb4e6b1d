//! Builds and commits plans. A plan is a transaction with preconditions, and the result to return if it commits.
//!
//! Every write is an optimistic read-modify-write. A [`Scope`] names the keys to read, and a [`View`] holds them at one
//! revision. A *planner* is a pure function from that view to a plan, whose compares cover what it has read. [`commit`] sends
//! the plan, and reads and plans again if a compare fails.

mod builder;
mod guess;

use std::fmt;

use kv_client::{Kv, KvError, TypedKey};
use kv_types::{Op, Revision, Txn};
use thiserror::Error;

pub use self::builder::TxnBuilder;
pub(crate) use self::builder::put_kept;
pub use self::guess::{commit_from_guess, try_commit_on_guess};
use crate::rejection::{Class, Rejection};
use crate::view::{Scope, View};

/// The number of planning attempts after which [`commit`] gives up on failing preconditions.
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
    pub fn into_result(self, revision: Revision) -> T {
        (self.result)(revision)
    }

    /// Adds `other`, which must write other keys, to the transaction.
    pub(crate) fn and(self, other: TxnBuilder) -> Self {
        Self { txn: TxnBuilder { txn: self.txn }.and(other).txn, result: self.result }
    }

    /// Returns the transaction, to make it part of another.
    pub(crate) fn into_builder(self) -> TxnBuilder {
        TxnBuilder { txn: self.txn }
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

/// Runs a planner whose scope was selected from the record `known`. The result is `None` if the planner read outside that
/// scope because the record has changed since. With an unchanged record, such a read is a bug and remains an error.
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

/// Why [`commit`] failed.
#[derive(Debug, Clone, Error)]
pub enum Failure {
    /// The planner rejected the request.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A call to the store failed. The error tells whether the outcome is unknown.
    #[error(transparent)]
    Store(#[from] KvError),
    /// Concurrent writers invalidated the plan [`MAX_REPLANS`] times.
    #[error("gave up after {MAX_REPLANS} attempts: concurrent writes kept changing the same records")]
    Contended,
}

/// The result of a committed plan, and the revision at which it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed<T> {
    /// The plan's result.
    pub result: T,
    /// The revision of its transaction, or of the view if there was nothing to write.
    pub revision: Revision,
    /// False if there was nothing to write.
    pub wrote: bool,
}

/// Loads the scope, plans and commits. If a precondition fails, it plans again on a fresh view.
pub async fn commit<T: Send>(
    kv: &dyn Kv,
    scope: &Scope,
    planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
) -> Result<Committed<T>, Failure> {
    Ok(commit_from_guess(kv, None, scope, planner).await?.0)
}
