//! Describes the permissions that a request needs, and lists the key ranges that it accesses.

use std::ops::ControlFlow;

use kv_types::{Access, Command, DeleteRangeRequest, KeyRange, LeaseId, Op, PutRequest, Txn};
use state_machine::Core;

/// What a caller must be allowed to do.
#[derive(Clone, Copy)]
pub(crate) enum Need<'a> {
    /// Any valid credential.
    Authenticated,
    /// A store user or an administrator; the certificate of a dispatcher or node is not enough.
    User,
    /// The root role or an administrator's certificate.
    Admin,
    Read(&'a KeyRange),
    /// Like `Read`, on a stream that drops the events of keys outside the certificate's role.
    FilteredWatch(&'a KeyRange),
    /// A read-only transaction.
    Txn(&'a Txn),
    /// Access to every key that is attached to a lease.
    Lease(LeaseId, Access),
    /// Read access to the keys of all leases.
    AllLeases,
    Command(&'a Command),
}

type Flow = ControlFlow<KeyRange>;

impl Need<'_> {
    /// True for the calls that are reserved for administrators, which includes every command that is not listed here.
    pub(crate) fn is_administrative(&self) -> bool {
        match self {
            Self::Admin => true,
            Self::Command(command) => !matches!(
                command,
                Command::Put(_)
                    | Command::DeleteRange(_)
                    | Command::Txn(_)
                    | Command::LeaseGrant { .. }
                    | Command::LeaseRevoke { .. }
            ),
            _ => false,
        }
    }

    /// Returns the first range that the request can access and that `matches`. Both branches of every nested
    /// transaction count, so the result reveals nothing about the compares. With `attached`, a put also accesses the
    /// keys of its lease.
    pub(crate) fn find(
        &self,
        core: &Core,
        attached: bool,
        matches: &dyn Fn(&KeyRange, Access) -> bool,
    ) -> Option<KeyRange> {
        let search = Search { core, attached, matches };
        let flow = match *self {
            Self::Read(range) | Self::FilteredWatch(range) => search.range(range, Access::Read),
            Self::Txn(txn) | Self::Command(Command::Txn(txn)) => search.txn(txn),
            Self::Lease(id, access) => search.lease(id, access),
            Self::AllLeases => core.leases().into_iter().try_for_each(|id| search.lease(id, Access::Read)),
            Self::Command(Command::Put(put)) => search.put(put),
            Self::Command(Command::DeleteRange(delete)) => search.delete(delete),
            // Revoking a lease deletes its keys.
            Self::Command(Command::LeaseRevoke { id }) => search.lease(*id, Access::Write),
            Self::Authenticated | Self::User | Self::Admin | Self::Command(_) => Flow::Continue(()),
        };
        flow.break_value()
    }
}

struct Search<'a> {
    core: &'a Core,
    attached: bool,
    matches: &'a dyn Fn(&KeyRange, Access) -> bool,
}

impl Search<'_> {
    fn range(&self, range: &KeyRange, access: Access) -> Flow {
        if (self.matches)(range, access) { Flow::Break(range.clone()) } else { Flow::Continue(()) }
    }

    fn write(&self, range: &KeyRange, prev_kv: bool) -> Flow {
        self.range(range, if prev_kv { Access::ReadWrite } else { Access::Write })
    }

    fn lease(&self, id: LeaseId, access: Access) -> Flow {
        let keys = self.core.lease(id).map(|lease| lease.keys).unwrap_or_default();
        keys.into_iter().try_for_each(|key| self.range(&KeyRange::one(key), access))
    }

    fn put(&self, put: &PutRequest) -> Flow {
        self.write(&KeyRange::one(put.key.clone()), put.prev_kv)?;
        if self.attached && put.lease != 0 {
            self.lease(put.lease, Access::Write)
        } else {
            Flow::Continue(())
        }
    }

    fn delete(&self, delete: &DeleteRangeRequest) -> Flow {
        self.write(&delete.range, delete.prev_kv)
    }

    fn txn(&self, txn: &Txn) -> Flow {
        txn.compare.iter().try_for_each(|compare| self.range(&compare.range, Access::Read))?;
        txn.ops().try_for_each(|op| match op {
            Op::Range(range) => self.range(&range.range, Access::Read),
            Op::Put(put) => self.put(put),
            Op::DeleteRange(delete) => self.delete(delete),
            Op::Txn(inner) => self.txn(inner),
        })
    }
}
