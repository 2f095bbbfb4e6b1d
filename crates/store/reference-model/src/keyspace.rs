//! Models the MVCC keyspace. It keeps every version ever written, and serves reads by scanning them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::{
    Compare, CompareResult, CompareTarget, Event, KeyRange, KeyValue, LeaseId, PutRequest, RangeReply,
    RangeRequest, Rejection, Revision, RevisionEvents, SortOrder, SortTarget,
};

use super::leases::Leases;
use super::writing::Write;

/// Every version of every key. A compaction removes nothing here: it only makes reads of older revisions fail.
#[derive(Debug, Clone)]
pub struct Keyspace {
    pub(super) versions: BTreeMap<Bytes, Vec<Arc<KeyValue>>>, // Oldest first. A tombstone has version 0.
    pub(super) events: Vec<RevisionEvents>,                   // Oldest first.
    pub(super) revision: Revision,
    compacted: Option<Revision>,
}

impl Default for Keyspace {
    fn default() -> Self {
        Self { versions: BTreeMap::new(), events: Vec::new(), revision: 1, compacted: None }
    }
}

/// A read at this revision sees the newest version of each key, even one of an unfinished transaction.
pub(super) const NEWEST: Revision = Revision::MAX;
/// etcd's compact revision before the first compaction.
const NOT_COMPACTED: Revision = -1;

impl Keyspace {
    /// The revision of the last write; 1 for an empty store.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision of the last compaction, if there was one.
    pub fn compacted(&self) -> Option<Revision> {
        self.compacted
    }

    pub(super) fn begin(&mut self) -> Write<'_> {
        Write::new(self)
    }

    /// Returns the key's version at a revision, or `None` if the key did not exist then.
    pub fn version_at(&self, key: &[u8], revision: Revision) -> Option<&Arc<KeyValue>> {
        let versions = self.versions.get(key)?;
        versions.iter().rev().find(|kv| kv.mod_revision <= revision).filter(|kv| kv.version > 0)
    }

    /// Returns the live keys of a range at a revision, in key order.
    pub fn live(&self, range: &KeyRange, revision: Revision) -> Vec<Arc<KeyValue>> {
        if range.end.is_empty() {
            return self.version_at(&range.key, revision).into_iter().cloned().collect();
        }
        let keys = self.versions.keys().filter(|key| in_range(range, key));
        keys.filter_map(|key| self.version_at(key, revision)).cloned().collect()
    }

    /// The versions of each key, oldest first. A tombstone has version 0.
    pub fn versions(&self) -> impl Iterator<Item = &[Arc<KeyValue>]> {
        self.versions.values().map(Vec::as_slice)
    }

    /// The events from a revision on. The events at the compact revision have no previous values.
    pub fn history(&self, from: Revision) -> Result<Vec<RevisionEvents>, Rejection> {
        if from < self.compacted.unwrap_or(NOT_COMPACTED) {
            return Err(self.compacted_error());
        }
        let mut history: Vec<_> =
            self.events.iter().filter(|events| events.revision >= from).cloned().collect();
        if let Some(first) = history.first_mut()
            && Some(first.revision) == self.compacted
        {
            first.events = first.events.iter().map(|event| Event { prev: None, ..event.clone() }).collect();
        }
        Ok(history)
    }

    /// The live keys that are attached to a lease.
    pub fn attached_to(&self, lease: LeaseId) -> Vec<Bytes> {
        let keys = self
            .versions
            .keys()
            .filter(|key| self.version_at(key, NEWEST).is_some_and(|kv| kv.lease == lease));
        keys.cloned().collect()
    }

    /// Serves a range request at its revision, or at `default_revision` if it names none.
    pub fn range(&self, request: &RangeRequest, default_revision: Revision) -> RangeReply {
        let revision = if request.revision > 0 { request.revision } else { default_revision };
        let mut kvs = self.live(&request.range, revision);
        let count = kvs.len() as i64;
        let is_filtered = filter_by_revision(&mut kvs, request);
        let limit = if request.limit > 0 { request.limit as usize } else { usize::MAX };
        // Without a sort order or a filter, etcd fetches only the first `limit + 1` keys, and then sorts those by
        // `sort_target`. The extra key shows whether there are more.
        let limits_before_sort = request.sort_order == SortOrder::None && !is_filtered;
        if limits_before_sort {
            kvs.truncate(limit.saturating_add(1));
        }
        sort(&mut kvs, request);
        let mut more = kvs.len() > limit;
        kvs.truncate(limit);
        if request.count_only {
            (kvs, more) = (Vec::new(), false);
        }
        if request.keys_only {
            let key_only = |kv: &Arc<KeyValue>| Arc::new(KeyValue { value: Bytes::new(), ..(**kv).clone() });
            kvs = kvs.iter().map(key_only).collect();
        }
        RangeReply { kvs, more, count }
    }

    /// Rejects a range request for a compacted or future revision.
    pub fn check_range(&self, request: &RangeRequest) -> Result<(), Rejection> {
        if request.revision > self.revision {
            return Err(Rejection::FutureRevision);
        }
        match self.compacted {
            Some(compact_revision) if request.revision > 0 && request.revision < compact_revision => {
                Err(Rejection::Compacted { compact_revision })
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::check_range`]. In a transaction, etcd also rejects a negative revision as compacted.
    /// The exception is revision -1 before the first compaction.
    pub(super) fn check_range_in_txn(&self, request: &RangeRequest) -> Result<(), Rejection> {
        if request.revision < self.compacted.unwrap_or(NOT_COMPACTED).min(0) {
            return Err(self.compacted_error());
        }
        self.check_range(request)
    }

    fn compacted_error(&self) -> Rejection {
        Rejection::Compacted { compact_revision: self.compacted.unwrap_or(0) }
    }

    pub(super) fn check_put(&self, request: &PutRequest, leases: &Leases) -> Result<(), Rejection> {
        if request.lease != 0 && leases.get(request.lease).is_none() {
            return Err(Rejection::LeaseNotFound);
        }
        if (request.ignore_value || request.ignore_lease) && self.version_at(&request.key, NEWEST).is_none() {
            return Err(Rejection::KeyNotFound);
        }
        Ok(())
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Result<(), Rejection> {
        if revision > self.revision {
            return Err(Rejection::FutureRevision);
        }
        if revision <= self.compacted.unwrap_or(NOT_COMPACTED) {
            return Err(self.compacted_error());
        }
        self.compacted = Some(revision);
        Ok(())
    }

    /// Evaluates a comparison at a revision. It must hold for every key in its range.
    pub fn holds(&self, compare: &Compare, revision: Revision) -> bool {
        let kvs = self.live(&compare.range, revision);
        if kvs.is_empty() {
            return holds(None, compare);
        }
        kvs.iter().all(|kv| holds(Some(kv), compare))
    }
}

/// Reimplements `KeyRange::contains`, so that the model does not share a bug with the code under test.
pub(super) fn in_range(range: &KeyRange, key: &[u8]) -> bool {
    match &range.end[..] {
        b"" => key == range.key,
        b"\0" => key >= &range.key[..],
        end => key >= &range.key[..] && key < end,
    }
}

/// Applies the request's revision filters, and returns whether it has any.
fn filter_by_revision(kvs: &mut Vec<Arc<KeyValue>>, request: &RangeRequest) -> bool {
    let bounds = [
        (request.min_mod_revision, request.max_mod_revision),
        (request.min_create_revision, request.max_create_revision),
    ];
    kvs.retain(|kv| {
        let values = [kv.mod_revision, kv.create_revision];
        let is_within_bounds = |((min, max), value): (&(Revision, Revision), Revision)| {
            (*min == 0 || *min <= value) && (*max == 0 || value <= *max)
        };
        bounds.iter().zip(values).all(is_within_bounds)
    });
    bounds.iter().any(|(min, max)| *min != 0 || *max != 0)
}

fn sort(kvs: &mut [Arc<KeyValue>], request: &RangeRequest) {
    kvs.sort_by(|a, b| {
        let order = match request.sort_target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if request.sort_order == SortOrder::Descend { order.reverse() } else { order }
    });
}

/// Evaluates a comparison on one key. `None` is a missing key, for which every value comparison is false.
pub fn holds(kv: Option<&KeyValue>, compare: &Compare) -> bool {
    let missing = KeyValue::default();
    let stored = kv.unwrap_or(&missing);
    let order = match &compare.target {
        CompareTarget::Value(operand) if kv.is_some() => stored.value.cmp(operand),
        CompareTarget::Value(_) => return false,
        CompareTarget::Version(operand) => stored.version.cmp(operand),
        CompareTarget::CreateRevision(operand) => stored.create_revision.cmp(operand),
        CompareTarget::ModRevision(operand) => stored.mod_revision.cmp(operand),
        CompareTarget::Lease(operand) => stored.lease.cmp(operand),
    };
    match compare.result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => !order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}
