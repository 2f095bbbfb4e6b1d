//! Executes a transaction: evaluates the compares, validates the chosen branch, and runs it as one revision.
//!
//! Nothing can fail after validation, so a transaction is never partly applied. Reads are validated too: a range at a
//! compacted revision rejects the whole transaction. Every replica decides alike, because the compact revision is part
//! of the replicated state.

use kv_types::limits::RequestLimits;
use kv_types::{Op, OpReply, Rejection, Response, Txn, TxnReply};

use super::Effect;
use crate::core::Core;
use crate::snapshot::Snapshot;
use crate::validate::{check_op_count, check_txn};
use crate::values::{Loaded, Lookup};
use crate::write::{Write, check_ignored, check_lease};

pub(super) fn apply(core: &mut Core, txn: Txn, loaded: &Loaded) -> Result<Effect, Rejection> {
    let choice = BranchChoice::evaluate(&core.keys.now, &txn, loaded);
    choice.check(core, &txn)?;
    let mut write = Write::begin(&mut core.keys, &mut core.leases);
    let reply = choice.run(txn, &mut write, loaded);
    Ok(Effect::of(Response::Txn(reply), write))
}

/// The branches chosen for a transaction and its nested transactions, before anything is written.
struct BranchChoice {
    succeeded: bool,
    /// The choices for the branch's nested transactions, in order.
    nested: Vec<BranchChoice>,
}

impl BranchChoice {
    fn evaluate(now: &Snapshot, txn: &Txn, loaded: &Loaded) -> Self {
        let succeeded = txn.compare.iter().all(|compare| now.holds(compare, loaded));
        let inner = |op: &Op| match op {
            Op::Txn(txn) => Some(Self::evaluate(now, txn, loaded)),
            Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => None,
        };
        Self { succeeded, nested: txn.branch(succeeded).iter().filter_map(inner).collect() }
    }

    fn check(&self, core: &Core, txn: &Txn) -> Result<(), Rejection> {
        let mut nested = self.nested.iter();
        txn.branch(self.succeeded).iter().try_for_each(|op| match op {
            Op::Txn(txn) => nested.next().map_or(Ok(()), |inner| inner.check(core, txn)),
            op => check(core, op),
        })
    }

    fn run(self, txn: Txn, write: &mut Write<'_>, loaded: &Loaded) -> TxnReply {
        let mut nested = self.nested.into_iter();
        let branch = if self.succeeded { txn.success } else { txn.failure };
        let mut replies = Vec::with_capacity(branch.len());
        for op in branch {
            replies.push(match op {
                Op::Range(request) => OpReply::Range(write.range(&request)),
                Op::Put(request) => OpReply::Put(write.put(request, loaded)),
                Op::DeleteRange(request) => OpReply::DeleteRange(write.delete_range(&request)),
                Op::Txn(txn) => {
                    OpReply::Txn(nested.next().map(|inner| inner.run(txn, write, loaded)).unwrap_or_default())
                }
            });
        }
        TxnReply { succeeded: self.succeeded, replies }
    }
}

fn check(core: &Core, op: &Op) -> Result<(), Rejection> {
    match op {
        Op::Range(request) => core.keys.now.check_readable_in_txn(request.revision),
        Op::Put(request) => {
            check_lease(&core.leases, request)?;
            check_ignored(&core.keys, request)
        }
        Op::DeleteRange(_) | Op::Txn(_) => Ok(()),
    }
}

/// Evaluates a read-only transaction against a snapshot. Rejects a transaction that may write.
pub(crate) fn lookup_txn(
    now: &Snapshot,
    txn: &Txn,
    limits: &RequestLimits,
    loaded: &Loaded,
) -> Result<(bool, Vec<Lookup>), Rejection> {
    if !txn.is_read_only() {
        return Err(Rejection::NotReadOnly);
    }
    check_op_count(txn, limits)?;
    check_txn(txn)?;
    let succeeded = BranchChoice::evaluate(now, txn, loaded).succeeded;
    let branch = txn.branch(succeeded);
    let mut found = Vec::with_capacity(branch.len());
    for op in branch {
        if let Op::Range(request) = op {
            now.check_readable_in_txn(request.revision)?;
            found.push(now.lookup(request)?);
        }
    }
    Ok((succeeded, found))
}
