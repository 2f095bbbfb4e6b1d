//! Checks a command against the users and roles as of its log entry. A revoked permission therefore takes effect at the
//! same entry on every replica.

use kv_types::{Access, AuthRejection, Command, Identity, LeaseId, Op, PutRequest, Txn};

use crate::auth::Rights;
use crate::core::Core;

/// `who` is `None` for a replica's internal commands, and for client commands from a replica that has not yet applied
/// the entry that enabled authentication.
pub(super) fn check(core: &Core, who: Option<&Identity>, command: &Command) -> Result<(), AuthRejection> {
    if !core.auth.is_enabled() {
        return Ok(());
    }
    let rights = || core.auth.rights(who);
    match command {
        // Only replicas propose these. A keep-alive is authorized before it is merged with others into one command.
        Command::RegisterOrigin
        | Command::LeaseKeepAlive { .. }
        | Command::LeaseExpire { .. }
        | Command::LeaseTick
        | Command::SetCluster { .. } => Ok(()),
        // Replicas also compact and set alarms on their own.
        Command::Compact(_) | Command::SetAlarm { .. } if who.is_none() => Ok(()),
        Command::Compact(_) | Command::SetAlarm { .. } | Command::Auth(_) => rights()?.admin(),
        Command::Put(put) => {
            rights()?.put(put)?;
            may_attach(core, rights()?, put)
        }
        Command::DeleteRange(delete) => rights()?.delete(delete),
        Command::Txn(txn) => {
            rights()?.txn(txn)?;
            may_attach_all(core, rights()?, txn)
        }
        Command::LeaseGrant { .. } => rights().map(drop),
        Command::LeaseRevoke { id } => may_revoke(core, rights()?, *id),
        // A nested `AsUser` would let one user act as another.
        Command::AsUser { .. } => Err(AuthRejection::Denied),
    }
}

/// True for a command that may change what a later one is allowed to do.
pub(crate) fn changes_rights(command: &Command) -> bool {
    match command {
        Command::AsUser { command, .. } => changes_rights(command),
        command => matches!(command, Command::Auth(_)),
    }
}

/// True for a transaction that the current users and roles reject. Authentication must be enabled.
pub(crate) fn is_denied_txn(core: &Core, command: &Command) -> bool {
    let (who, command) = match command {
        Command::AsUser { who, command } => (Some(who), &**command),
        command => (None, command),
    };
    matches!(command, Command::Txn(txn) if core.auth.rights(who).and_then(|rights| rights.txn(txn)).is_err())
}

/// Revoking a lease deletes its keys, so it requires write access to all of them.
fn may_revoke(core: &Core, rights: Rights<'_>, id: LeaseId) -> Result<(), AuthRejection> {
    if rights.are_all() { Ok(()) } else { rights.keys(&core.leases.keys(id), Access::Write) }
}

/// Attaching a key to a lease requires permission to revoke that lease.
fn may_attach(core: &Core, rights: Rights<'_>, put: &PutRequest) -> Result<(), AuthRejection> {
    if put.lease == 0 { Ok(()) } else { may_revoke(core, rights, put.lease) }
}

fn may_attach_all(core: &Core, rights: Rights<'_>, txn: &Txn) -> Result<(), AuthRejection> {
    txn.ops().try_for_each(|op| match op {
        Op::Put(put) => may_attach(core, rights, put),
        Op::Txn(inner) => may_attach_all(core, rights, inner),
        Op::Range(_) | Op::DeleteRange(_) => Ok(()),
    })
}
