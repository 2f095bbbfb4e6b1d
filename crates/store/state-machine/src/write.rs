//! Writes one revision. All changes of a command go through [`Write`] and get the same revision.

use std::sync::Arc;

use bytes::Bytes;
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, KeyValue, PutReply, PutRequest, RangeReply, RangeRequest,
    Rejection, Revision,
};

use crate::found::Found;
use crate::history::{Changes, Written};
use crate::keyspace::Keyspace;
use crate::lease::Leases;
use crate::values::{DeferredReply, Loaded, Lookup};

/// A revision that is being written. There is no rollback, so all checks must run before the first change.
pub(crate) struct Write<'a> {
    keys: &'a mut Keyspace,
    leases: &'a mut Leases,
    revision: Revision,
    changes: Changes,
    /// The parts of the response that wait for stored values.
    pub(crate) deferred: DeferredReply,
}

impl<'a> Write<'a> {
    pub(crate) fn begin(keys: &'a mut Keyspace, leases: &'a mut Leases) -> Self {
        let revision = keys.now.revision + 1;
        Self { keys, leases, revision, changes: Changes::new(), deferred: DeferredReply::default() }
    }

    fn position(&self) -> (Revision, u32) {
        (self.revision, self.changes.len() as u32)
    }

    /// Applies a put that is already validated.
    pub(crate) fn put(&mut self, request: PutRequest, loaded: &Loaded) -> PutReply {
        let position = self.position();
        let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
        let (value, lease) = ((!ignore_value).then_some(&value[..]), (!ignore_lease).then_some(lease));
        let (change, [old_lease, new_lease]) = self.keys.put(&key, value, lease, position, loaded);
        self.leases.attach(&change.now, old_lease, new_lease);
        self.changes.push(change);
        PutReply { prev_kv: self.previous(self.changes.len() - 1, prev_kv).pop() }
    }

    /// Reads a range that is already validated. It sees the changes so far.
    pub(crate) fn range(&mut self, request: &RangeRequest) -> RangeReply {
        let lookup = self.keys.now.collect_range(request);
        RangeReply { more: lookup.more(), count: lookup.count(), kvs: self.deferred.list(Some(lookup)) }
    }

    /// Returns the versions that the changes from number `from` on replaced, if the request `wants` them.
    fn previous(&mut self, from: usize, wants: bool) -> Vec<Arc<KeyValue>> {
        let lookup = wants.then(|| {
            let versions = self.changes[from..].iter().filter_map(|change| change.before.clone()).collect();
            Lookup::new(
                Found { versions, keys_only: false, more: false, count: 0 },
                None,
                &self.keys.now.source,
            )
        });
        self.deferred.list(lookup)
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
        DeleteRangeReply {
            deleted: (self.changes.len() - from) as i64,
            prev_kvs: self.previous(from, request.prev_kv),
        }
    }

    /// Deletes the given keys, skipping those that do not exist.
    pub(crate) fn delete_keys(&mut self, keys: &[Bytes]) {
        for key in keys {
            let position = self.position();
            let Some((change, old_lease)) = self.keys.delete(key, position) else { continue };
            self.leases.attach(&change.now, old_lease, 0);
            self.changes.push(change);
        }
    }

    /// Commits the revision, unless nothing changed.
    pub(crate) fn finish(self) -> Option<Written> {
        if self.changes.is_empty() {
            return None;
        }
        self.keys.commit(self.revision, self.changes.clone());
        Some(Written::new(self.revision, self.changes, &self.keys.now.source))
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

#[cfg(test)]
mod tests {
    use kv_types::KeyRange;

    use super::*;
    use crate::core::Core;
    use crate::version::Version;

    /// Puts enough long keys with a lease to split the nodes of both trees, and returns their versions.
    fn put_all(core: &mut Core) -> Vec<Version> {
        let mut write = Write::begin(&mut core.keys, &mut core.leases);
        for number in (0..100).rev() {
            let key = format!("{number:040}").into();
            write.put(
                PutRequest { key, value: "value".into(), lease: 1, ..PutRequest::default() },
                &Loaded::default(),
            );
        }
        write.finish();
        core.keys.now.live(&KeyRange::prefix("0")).cloned().collect()
    }

    #[test]
    fn no_index_keeps_a_compacted_or_evicted_value_in_memory() {
        let mut core = Core::new();
        let compacted = put_all(&mut core);
        put_all(&mut core);
        let evicted = put_all(&mut core);
        core.keys.compact(core.revision()).unwrap();
        core.keys.sweep(usize::MAX);
        assert!(compacted.iter().all(|version| version.holders() == 1));
        evicted.iter().for_each(|version| core.evict(&version.to_stored()));
        assert!(evicted.iter().all(|version| version.holders() == 1));
        assert_eq!(core.leases.keys(1).len(), 100);
    }
}
