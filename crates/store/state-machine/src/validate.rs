//! Validates commands without reading the state. All checks run before a command is proposed, and those that protect
//! the state's invariants run again when it is applied.

use kv_types::limits::{MAX_LEASE_TTL_S, RequestLimits};
use kv_types::{AuthChange, Command, Compare, CompareTarget, KeyRange, Op, PutRequest, Rejection, Txn};

use crate::core::Core;
use crate::writes::Writes;

/// Estimated wire overhead of an operation, in addition to its keys and values.
const OP_BYTES: usize = 16;

impl Core {
    /// Runs the checks that need no state. Call it before proposing a command.
    pub fn validate_within(command: &Command, limits: &RequestLimits) -> Result<(), Rejection> {
        check(command)?;
        let inner = if let Command::AsUser { command, .. } = command { command } else { command };
        if let Command::Txn(txn) = inner {
            check_op_count(txn, limits)?;
        }
        if request_bytes(command) > limits.bytes {
            return Err(Rejection::RequestTooLarge);
        }
        Ok(())
    }
}

/// Runs the checks that also apply to a command in the log. Size and operation limits are excluded, because limits are
/// configurable and must not change the result of applying an entry.
pub(crate) fn check(command: &Command) -> Result<(), Rejection> {
    match command {
        Command::Put(put) => put.check(),
        Command::DeleteRange(delete) => delete.range.check(),
        Command::Txn(txn) => check_txn(txn),
        Command::LeaseGrant { id: 0, .. } => Err(Rejection::LeaseNotFound),
        Command::LeaseGrant { ttl, .. } if *ttl > MAX_LEASE_TTL_S => Err(Rejection::LeaseTtlTooLarge),
        Command::RegisterOrigin
        | Command::Compact(_)
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseKeepAlive { .. }
        | Command::LeaseExpire { .. }
        | Command::LeaseTick
        | Command::SetCluster { .. }
        | Command::SetAlarm { .. }
        | Command::Auth(_) => Ok(()),
        Command::AsUser { command, .. } => check(command),
    }
}

/// Rejects a transaction with too many compares, or too many operations in a branch. As in etcd, a nested transaction
/// gets the part of the limit that its parent does not use, which also bounds the nesting depth.
pub(crate) fn check_op_count(txn: &Txn, limits: &RequestLimits) -> Result<(), Rejection> {
    check_op_budget(txn, limits.txn_ops)
}

fn check_op_budget(txn: &Txn, budget: usize) -> Result<(), Rejection> {
    let used = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let left = budget.checked_sub(used).ok_or(Rejection::TooManyOps)?;
    txn.ops().try_for_each(|op| match op {
        Op::Txn(inner) => check_op_budget(inner, left),
        Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => Ok(()),
    })
}

/// Rejects empty keys, contradictory flags, and two writes to one key that can run in the same execution.
pub(crate) fn check_txn(txn: &Txn) -> Result<(), Rejection> {
    check_shape(txn)?;
    for branch in [&txn.success, &txn.failure] {
        Writes::of(branch)?;
    }
    Ok(())
}

fn check_shape(txn: &Txn) -> Result<(), Rejection> {
    txn.compare.iter().try_for_each(|compare| compare.range.check())?;
    txn.ops().try_for_each(check_op)
}

fn check_op(op: &Op) -> Result<(), Rejection> {
    match op {
        Op::Range(range) => range.range.check(),
        Op::Put(put) => put.check(),
        Op::DeleteRange(delete) => delete.range.check(),
        Op::Txn(inner) => check_shape(inner),
    }
}

fn request_bytes(command: &Command) -> usize {
    match command {
        Command::Put(put) => put_bytes(put),
        Command::DeleteRange(delete) => range_bytes(&delete.range),
        Command::Txn(txn) => txn_bytes(txn),
        Command::LeaseKeepAlive { ids } | Command::LeaseExpire { ids, .. } => ids.len() * 8,
        Command::SetCluster { name, .. } => name.len(),
        Command::AsUser { who, command } => who.user.len() + request_bytes(command),
        Command::Auth(change) => change_bytes(change),
        Command::RegisterOrigin
        | Command::Compact(_)
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseTick
        | Command::SetAlarm { .. } => OP_BYTES,
    }
}

fn change_bytes(change: &AuthChange) -> usize {
    match change {
        AuthChange::Enable { .. } | AuthChange::Disable => OP_BYTES,
        AuthChange::AddUser { name, password } => name.len() + password.as_ref().map_or(0, String::len),
        AuthChange::ChangePassword { name, password } => name.len() + password.len(),
        AuthChange::DeleteUser { name } | AuthChange::AddRole { name } | AuthChange::DeleteRole { name } => {
            name.len()
        }
        AuthChange::GrantRole { user, role } | AuthChange::RevokeRole { user, role } => {
            user.len() + role.len()
        }
        AuthChange::GrantPermission { role, permission } => role.len() + range_bytes(&permission.range),
        AuthChange::RevokePermission { role, range } => role.len() + range_bytes(range),
    }
}

fn txn_bytes(txn: &Txn) -> usize {
    txn.compare.iter().map(compare_bytes).chain(txn.ops().map(op_bytes)).sum()
}

fn range_bytes(range: &KeyRange) -> usize {
    range.key.len() + range.end.len() + OP_BYTES
}

fn put_bytes(put: &PutRequest) -> usize {
    put.key.len() + put.value.len() + OP_BYTES
}

fn compare_bytes(compare: &Compare) -> usize {
    let value = match &compare.target {
        CompareTarget::Value(value) => value.len(),
        CompareTarget::Version(_)
        | CompareTarget::CreateRevision(_)
        | CompareTarget::ModRevision(_)
        | CompareTarget::Lease(_) => 0,
    };
    range_bytes(&compare.range) + value
}

fn op_bytes(op: &Op) -> usize {
    match op {
        Op::Range(range) => range_bytes(&range.range),
        Op::Put(put) => put_bytes(put),
        Op::DeleteRange(delete) => range_bytes(&delete.range),
        Op::Txn(inner) => OP_BYTES + txn_bytes(inner),
    }
}
