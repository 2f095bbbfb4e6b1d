//! Commits plans without reading their scope first.
//!
//! A *guess* is a view that no read has confirmed. It is built from a watch cache, or from the view of the caller's
//! previous transaction. A plan's preconditions cover the records that it depends on, so a plan on a wrong guess
//! conflicts and changes nothing. A rejection or an empty plan has no such check, and is never taken from a guess.

use std::sync::Arc;

use kv_client::commit::commit_noting_unknown;
use kv_client::{Commit, Kv, KvError, Snapshot};
use kv_types::{Event, EventKind, KeyRange, KeyValue, Op, Revision, Txn};

use super::{Committed, Failure, MAX_REPLANS, Plan};
use crate::rejection::{Class, Rejection};
use crate::view::{Scope, View};

impl View {
    /// Guesses the records of `scope`. Each range is copied from the first source that covers it, and is assumed to be
    /// empty if none does.
    pub fn guess(scope: &Scope, sources: &[&Self]) -> Self {
        let copy = |range: &KeyRange| {
            let mut snapshots = sources.iter().map(|source| source.snapshot());
            if range.is_single() {
                let source = snapshots.find(|snapshot| snapshot.covers_key(&range.key));
                return source.and_then(|source| source.get(&range.key)).cloned().into_iter().collect();
            }
            let source = snapshots.find(|snapshot| snapshot.covers_prefix(&range.key));
            source.map_or_else(Vec::new, |source| source.scan(&range.key).cloned().collect())
        };
        let revision = sources.iter().map(|source| source.revision()).max().unwrap_or(0);
        Snapshot::new(revision, scope.ranges().to_vec(), scope.ranges().iter().flat_map(copy)).into()
    }

    /// Guesses the records after a plan's transaction has committed at `revision`.
    pub fn after(&self, txn: &Txn, revision: Revision) -> Self {
        let mut events = Vec::new();
        let mut push = |kind, kv| events.push(Event { kind, kv: Arc::new(kv), prev: None });
        for op in &txn.success {
            match op {
                Op::Put(put) => {
                    let before = self.snapshot().get(&put.key);
                    let kv = KeyValue {
                        key: put.key.clone(),
                        value: put.value.clone(),
                        create_revision: before.map_or(revision, |before| before.create_revision),
                        mod_revision: revision,
                        version: before.map_or(1, |before| before.version + 1),
                        lease: put.lease,
                    };
                    push(EventKind::Put, kv);
                }
                Op::DeleteRange(delete) => {
                    let range = &delete.range;
                    for kv in self.snapshot().scan(&range.key).filter(|kv| range.contains(&kv.key)) {
                        push(EventKind::Delete, KeyValue { mod_revision: revision, ..KeyValue::clone(kv) });
                    }
                }
                // Plans contain no nested transactions.
                Op::Range(_) | Op::Txn(_) => {}
            }
        }
        let mut snapshot = self.snapshot().clone();
        snapshot.advance(revision, &events);
        snapshot.into()
    }
}

/// Plans on a guess and commits. Returns the result and a guess for the caller's next plan, or `None` if the planner
/// rejected the request, had nothing to write, or was misled. Plan again on a loaded view then.
pub async fn try_commit_on_guess<T: Send>(
    kv: &dyn Kv,
    guess: &View,
    planner: impl FnOnce(&View) -> Result<Plan<T>, Rejection> + Send,
) -> Result<Option<(Committed<T>, View)>, KvError> {
    try_guess(kv, guess, planner, &mut false).await
}

async fn try_guess<T: Send>(
    kv: &dyn Kv,
    guess: &View,
    planner: impl FnOnce(&View) -> Result<Plan<T>, Rejection> + Send,
    had_unknown_outcome: &mut bool,
) -> Result<Option<(Committed<T>, View)>, KvError> {
    match planner(guess) {
        Ok(plan) if !plan.is_empty() => match send(kv, guess, plan, had_unknown_outcome).await? {
            Sent::Committed(committed, after) => Ok(Some((committed, after))),
            Sent::CompareFailed(_) => Ok(None),
        },
        Ok(_) | Err(_) => Ok(None),
    }
}

/// Like [`crate::commit`], but tries `guess` before it loads the scope. Also returns a guess for the next plan.
pub async fn commit_from_guess<T: Send>(
    kv: &dyn Kv,
    guess: Option<&View>,
    scope: &Scope,
    planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
) -> Result<(Committed<T>, View), Failure> {
    let mut had_unknown_outcome = false;
    match plan_until_committed(kv, guess, scope, planner, &mut had_unknown_outcome).await {
        // The last request was not applied, but an earlier one may have been.
        Err(Failure::Store(KvError::NotSent(reason) | KvError::Rejected { message: reason, .. }))
            if had_unknown_outcome =>
        {
            Err(KvError::Unknown(reason).into())
        }
        Err(failure @ Failure::Contended) if had_unknown_outcome => {
            Err(KvError::Unknown(failure.to_string()).into())
        }
        result => result,
    }
}

async fn plan_until_committed<T: Send>(
    kv: &dyn Kv,
    guess: Option<&View>,
    scope: &Scope,
    planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    had_unknown_outcome: &mut bool,
) -> Result<(Committed<T>, View), Failure> {
    if let Some(guess) = guess
        && let Some(done) = try_guess(kv, guess, &planner, had_unknown_outcome).await?
    {
        return Ok(done);
    }
    let mut unconfirmed: Option<Plan<T>> = None;
    for _ in 0..MAX_REPLANS {
        let view = View::load(kv, scope.clone()).await?;
        let plan = match (planner(&view), unconfirmed.take()) {
            // A deletion leaves no record in which its planner could recognize it.
            (Err(rejection), Some(sent))
                if rejection.class == Class::NotFound && has_deleted(sent.txn(), &view) =>
            {
                let revision = view.revision();
                return Ok((Committed { result: sent.into_result(revision), revision, wrote: true }, view));
            }
            (plan, _) => plan?,
        };
        if plan.is_empty() {
            let revision = view.revision();
            return Ok((Committed { result: plan.into_result(revision), revision, wrote: false }, view));
        }
        match send(kv, &view, plan, had_unknown_outcome).await? {
            Sent::Committed(committed, after) => return Ok((committed, after)),
            // After a lost response, the compare may have failed on this plan's own first attempt.
            Sent::CompareFailed(sent) => unconfirmed = had_unknown_outcome.then_some(sent),
        }
    }
    Err(Failure::Contended)
}

/// True if `txn` only deletes keys, and none of them exists in `view`.
fn has_deleted(txn: &Txn, view: &View) -> bool {
    txn.success.iter().all(|op| match op {
        Op::DeleteRange(delete) => !view.snapshot().iter().any(|kv| delete.range.contains(&kv.key)),
        Op::Put(_) | Op::Range(_) | Op::Txn(_) => false,
    })
}

/// The outcome of a plan's transaction.
enum Sent<T> {
    /// The plan's result, and a guess of the records after the transaction.
    Committed(Committed<T>, View),
    /// A record has changed since the view. The plan is returned unused.
    CompareFailed(Plan<T>),
}

/// Sends the transaction of a plan that was made on `view`.
async fn send<T: Send>(
    kv: &dyn Kv,
    view: &View,
    plan: Plan<T>,
    had_unknown_outcome: &mut bool,
) -> Result<Sent<T>, KvError> {
    let outcome = commit_noting_unknown(kv, plan.txn(), view.revision(), had_unknown_outcome).await?;
    let Commit::Done(revision) = outcome else { return Ok(Sent::CompareFailed(plan)) };
    let after = view.after(plan.txn(), revision);
    Ok(Sent::Committed(Committed { result: plan.into_result(revision), revision, wrote: true }, after))
}
