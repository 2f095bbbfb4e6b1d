//! Writes one revision. All changes of a command go through [`Write`] and get the same revision.

use bytes::Bytes;
use meta_types::{DeleteRangeReply, DeleteRangeRequest, PutReply, PutRequest, Rejection, Revision};

use crate::history::{Changes, Written};
use crate::keyspace::Keyspace;
use crate::lease::Leases;

/// A revision that is being written. There is no rollback, so all checks must run before the first change.
pub(crate) struct Write<'a> {
    pub(crate) keys: &'a mut Keyspace,
    leases: &'a mut Leases,
    revision: Revision,
    changes: Changes,
}

impl<'a> Write<'a> {
    pub(crate) fn begin(keys: &'a mut Keyspace, leases: &'a mut Leases) -> Self {
        let revision = keys.now.revision + 1;
        Self { keys, leases, revision, changes: Changes::new() }
    }

    fn position(&self) -> (Revision, u32) {
        (self.revision, self.changes.len() as u32)
    }

    /// Applies a put that is already validated.
    pub(crate) fn put(&mut self, request: PutRequest) -> PutReply {
        let position = self.position();
        let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
        let (value, lease) = ((!ignore_value).then_some(&value[..]), (!ignore_lease).then_some(lease));
        let (change, [old_lease, new_lease]) = self.keys.put(&key, value, lease, position);
        self.leases.attach(&key, old_lease, new_lease);
        let prev_kv = change.before.as_ref().filter(|_| prev_kv).map(|before| before.to_key_value().into());
        self.changes.push(change);
        PutReply { prev_kv }
    }

    /// Deletes the live keys of a range, in key order.
    pub(crate) fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeReply {
        let keys: Vec<Bytes> = if request.range.is_single() {
            vec![request.range.key.clone()]
        } else {
            let live = self.keys.now.live(&request.range);
            live.map(|version| Bytes::copy_from_slice(version.content().key)).collect()
        };
        let from = self.changes.len();
        self.delete_keys(&keys);
        let deleted = &self.changes[from..];
        let prev_kvs = if request.prev_kv {
            deleted.iter().filter_map(|change| Some(change.before.as_ref()?.to_key_value().into())).collect()
        } else {
            Vec::new()
        };
        DeleteRangeReply { deleted: deleted.len() as i64, prev_kvs }
    }

    /// Deletes the given keys, skipping those that do not exist.
    pub(crate) fn delete_keys(&mut self, keys: &[Bytes]) {
        for key in keys {
            let position = self.position();
            let Some((change, old_lease)) = self.keys.delete(key, position) else { continue };
            self.leases.attach(key, old_lease, 0);
            self.changes.push(change);
        }
    }

    /// Commits the revision, unless nothing changed.
    pub(crate) fn finish(self) -> Option<Written> {
        if self.changes.is_empty() {
            return None;
        }
        self.keys.commit(self.revision, self.changes.clone());
        Some(Written::new(self.revision, self.changes))
    }
}

/// Rejects `ignore_value` and `ignore_lease` on a key that does not exist.
pub(crate) fn check_ignored(keys: &Keyspace, request: &PutRequest) -> Result<(), Rejection> {
    let needs_key = request.ignore_value || request.ignore_lease;
    if needs_key && keys.now.current(&request.key).is_none() {
        return Err(Rejection::KeyNotFound);
    }
    Ok(())
}

/// Rejects a put whose lease does not exist.
pub(crate) fn check_lease(leases: &Leases, request: &PutRequest) -> Result<(), Rejection> {
    if request.lease != 0 && !leases.exists(request.lease) {
        return Err(Rejection::LeaseNotFound);
    }
    Ok(())
}
