//! Checks a caller's permissions for each kind of request.

use bytes::Bytes;
use kv_types::{Access, AuthRejection, DeleteRangeRequest, KeyRange, Op, PutRequest, Txn};

use super::spans::Spans;

type Authorization = Result<(), AuthRejection>;

/// The union of the permissions of a user's roles.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Grants {
    pub(super) read: Spans,
    pub(super) write: Spans,
}

/// A caller's effective permissions.
#[derive(Debug, Clone, Copy)]
pub enum Rights<'a> {
    /// Full access: authentication is disabled, or the caller has the root role.
    All,
    /// The permissions of the caller's roles.
    Granted(&'a Grants),
}

impl Rights<'_> {
    /// True if the caller has full access.
    pub fn are_all(&self) -> bool {
        matches!(self, Self::All)
    }

    /// Requires full access, which managing users, roles and members, maintenance and compaction all need.
    pub fn admin(&self) -> Authorization {
        if self.are_all() { Ok(()) } else { Err(AuthRejection::Denied) }
    }

    /// Requires `access` to every key of a range.
    pub fn range(&self, range: &KeyRange, access: Access) -> Authorization {
        let Self::Granted(grants) = self else { return Ok(()) };
        let (read, write) = match access {
            Access::Read => (true, false),
            Access::Write => (false, true),
            Access::ReadWrite => (true, true),
        };
        let granted = (!read || grants.read.cover(range)) && (!write || grants.write.cover(range));
        if granted { Ok(()) } else { Err(AuthRejection::Denied) }
    }

    /// Requires `access` to each of the keys, such as those attached to a lease.
    pub fn keys(&self, keys: &[Bytes], access: Access) -> Authorization {
        keys.iter().try_for_each(|key| self.range(&KeyRange::one(key.clone()), access))
    }

    /// Authorizes a put. Its lease is checked separately.
    pub fn put(&self, put: &PutRequest) -> Authorization {
        self.write(&KeyRange::one(put.key.clone()), put.prev_kv)
    }

    /// Authorizes a delete.
    pub fn delete(&self, delete: &DeleteRangeRequest) -> Authorization {
        self.write(&delete.range, delete.prev_kv)
    }

    /// Authorizes both branches of a transaction, so that a rejection does not reveal the result of its compares.
    pub fn txn(&self, txn: &Txn) -> Authorization {
        txn.compare.iter().try_for_each(|compare| self.range(&compare.range, Access::Read))?;
        txn.ops().try_for_each(|op| match op {
            Op::Range(range) => self.range(&range.range, Access::Read),
            Op::Put(put) => self.put(put),
            Op::DeleteRange(delete) => self.delete(delete),
            Op::Txn(inner) => self.txn(inner),
        })
    }

    /// Requires write access, and also read access if the previous values are returned.
    fn write(&self, range: &KeyRange, prev_kv: bool) -> Authorization {
        self.range(range, if prev_kv { Access::ReadWrite } else { Access::Write })
    }
}
