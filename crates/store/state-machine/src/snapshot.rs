//! Serves reads from an immutable view of the keyspace. Cloning the view copies only a pointer and a few integers, so a
//! long read clones it under the lock and then runs without the lock.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::limits::RequestLimits;
use kv_types::{
    Compare, CompareResult, CompareTarget, KeyRange, OpReply, RangeReply, RangeRequest, Rejection, Revision,
    SortOrder, SortTarget, Txn, TxnReply,
};

use crate::apply;
use crate::found::Found;
use crate::hash::{Sum, of_version};
use crate::tree::Tree;
use crate::tree_key::TreeKey;
use crate::values::{Loaded, Lookup, Source, or_panic};
use crate::version::{Content, Version, VersionId};
use crate::versions::KeyVersions;

/// An immutable view of the keyspace, including the history that is not compacted.
#[derive(Clone)]
pub struct Snapshot {
    pub(crate) tree: Tree<TreeKey, KeyVersions>,
    pub(crate) revision: Revision,
    pub(crate) compact_revision: Revision,
    pub(crate) source: Source,
}

impl Snapshot {
    /// The revision of the last write that changed a key; 1 for an empty store.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// History below this revision has been compacted; 0 before the first compaction.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision.max(0)
    }

    /// Reads a range at the requested revision, or at the snapshot's revision if none is given. Blocks on
    /// [stored values](crate#stored-values).
    pub fn range(&self, request: &RangeRequest) -> Result<RangeReply, Rejection> {
        self.find(request).map(Found::reply)
    }

    /// Like [`Snapshot::range`], but returns references to the versions instead of building a response.
    pub fn find(&self, request: &RangeRequest) -> Result<Found, Rejection> {
        Ok(or_panic(self.lookup(request)?.load()))
    }

    /// Like [`Snapshot::find`], but leaves it to the caller to load stored values.
    pub fn lookup(&self, request: &RangeRequest) -> Result<Lookup, Rejection> {
        if request.range.key.is_empty() {
            return Err(Rejection::EmptyKey);
        }
        self.check_readable(request.revision)?;
        // At the newest revision, the tree's weights give the count. At older ones, the range must be walked.
        if request.revision == self.revision {
            return Ok(self.collect_range(&RangeRequest { revision: 0, ..request.clone() }));
        }
        Ok(self.collect_range(request))
    }

    /// Estimates in O(log n) how many keys a range request visits. A limit reduces that only at the newest revision and
    /// without filters. Keys that were deleted since an older revision are not counted.
    pub fn keys_to_visit(&self, request: &RangeRequest) -> usize {
        if request.range.is_single() {
            return 1;
        }
        let all = self.count(&request.range) as usize;
        let is_older = request.revision > 0 && request.revision != self.revision;
        if is_older || has_filters(request) { all } else { all.min(wanted(request, limit_of(request))) }
    }

    /// Computes the hash that `HashKV` returns. It covers the keys that were live at `revision`, so no compaction changes
    /// it. This walks the whole keyspace.
    pub fn hash_kv(&self, revision: Revision) -> Result<u64, Rejection> {
        self.check_readable(revision)?;
        let revision = if revision > 0 { revision } else { self.revision };
        let mut sum = Sum::default();
        for version in self.tree.ascend(None).filter_map(|(_, versions)| versions.at(revision)) {
            sum.add(of_version(&version.content()));
        }
        Ok(sum.value())
    }

    /// Returns the version of `key` that `revision` wrote, unless it is compacted.
    pub fn version(&self, key: &[u8], revision: Revision) -> Option<Version> {
        let retained = self.tree.get(&TreeKey::from(key))?.retained(self.compact_revision);
        Some(retained[retained.binary_search_by_key(&revision, Version::mod_revision).ok()?].clone())
    }

    /// Returns the versions with these ids, which must ascend, unless they are compacted. This walks the whole keyspace.
    pub fn versions_with_ids(&self, ids: &[VersionId]) -> BTreeMap<VersionId, Version> {
        let all = self.tree.ascend(None).flat_map(|(_, versions)| versions.retained(self.compact_revision));
        // An id costs more to compute than a revision.
        all.filter(|version| ids.binary_search_by_key(&version.mod_revision(), |id| id.0).is_ok())
            .map(|version| (version.id(), version.clone()))
            .filter(|(id, _)| ids.binary_search(id).is_ok())
            .collect()
    }

    /// Rejects a compacted or future revision.
    pub(crate) fn check_readable(&self, revision: Revision) -> Result<(), Rejection> {
        if revision > self.revision {
            return Err(Rejection::FutureRevision);
        }
        if revision > 0 && revision < self.compact_revision {
            return Err(Rejection::Compacted { compact_revision: self.compact_revision() });
        }
        Ok(())
    }

    /// Like `check_readable`, but inside a transaction. There, as in etcd, a negative revision can count as compacted.
    pub(crate) fn check_readable_in_txn(&self, revision: Revision) -> Result<(), Rejection> {
        if revision < 0 && revision < self.compact_revision {
            return Err(Rejection::Compacted { compact_revision: self.compact_revision() });
        }
        self.check_readable(revision)
    }

    /// Runs a read-only transaction. Blocks on [stored values](crate#stored-values).
    pub fn read_txn(&self, txn: &Txn, limits: &RequestLimits) -> Result<TxnReply, Rejection> {
        let (succeeded, found) = self.find_txn(txn, limits)?;
        Ok(TxnReply { succeeded, replies: found.into_iter().map(Found::reply).map(OpReply::Range).collect() })
    }

    /// Like [`Snapshot::read_txn`], but returns whether the compares held and each range's result as a [`Found`].
    pub fn find_txn(&self, txn: &Txn, limits: &RequestLimits) -> Result<(bool, Vec<Found>), Rejection> {
        let mut loaded = Loaded::default();
        self.needs(txn, &mut loaded).into_iter().for_each(|needs| or_panic(needs.load(&mut loaded)));
        let (succeeded, lookups) = self.lookup_txn(txn, limits, &loaded)?;
        Ok((succeeded, lookups.into_iter().map(|lookup| or_panic(lookup.load())).collect()))
    }

    /// Like [`Snapshot::find_txn`], but leaves it to the caller to load stored values.
    ///
    /// # Panics
    /// If `loaded` lacks what [`Snapshot::needs`] returns.
    pub fn lookup_txn(
        &self,
        txn: &Txn,
        limits: &RequestLimits,
        loaded: &Loaded,
    ) -> Result<(bool, Vec<Lookup>), Rejection> {
        apply::lookup_txn(self, txn, limits, loaded)
    }

    /// Evaluates a range request that is already validated.
    pub(crate) fn collect_range(&self, request: &RangeRequest) -> Lookup {
        let limit = limit_of(request);
        let wanted = wanted(request, limit);
        let (mut found, count) = if request.revision > 0 {
            self.collect_at(request, wanted)
        } else if request.range.is_single() {
            let current = self.current(&request.range.key);
            let found = current.filter(|version| wanted > 0 && passes_filters(version, request));
            (found.cloned().into_iter().collect(), i64::from(current.is_some()))
        } else {
            (self.collect_now(request, wanted), self.count(&request.range))
        };
        let more = found.len() > limit;
        let by_value = (request.sort_target == SortTarget::Value).then_some((request.sort_order, limit));
        if by_value.is_none() {
            sort(&mut found, request);
            found.truncate(limit);
        }
        let found = Found { versions: found.into(), keys_only: request.keys_only, more, count };
        Lookup::new(found, by_value, &self.source)
    }

    /// Number of live keys in the range.
    pub(crate) fn count(&self, range: &KeyRange) -> i64 {
        let count = if range.is_single() {
            u64::from(self.current(&range.key).is_some())
        } else if range.is_from_key() {
            self.tree.weight() - self.tree.rank(&TreeKey::from(&range.key))
        } else {
            let [from, to] = [&range.key, &range.end].map(|key| self.tree.rank(&TreeKey::from(key)));
            to.saturating_sub(from)
        };
        count as i64
    }

    /// The newest version of a live key.
    pub(crate) fn current(&self, key: &Bytes) -> Option<&Version> {
        self.tree.get(&key.into()).and_then(KeyVersions::current)
    }

    /// The live keys of a range, ascending.
    pub(crate) fn live<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Version> {
        self.tree
            .ascend(Some(&TreeKey::from(&range.key)))
            .weighted()
            .take_while(|(key, _)| range.contains(key))
            .filter_map(|(_, versions)| versions.current())
    }

    fn live_backward<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Version> {
        self.tree
            .descend(end_of(range).as_ref())
            .weighted()
            .take_while(|(key, _)| range.contains(key))
            .filter_map(|(_, versions)| versions.current())
    }

    fn collect_now(&self, request: &RangeRequest, wanted: usize) -> Vec<Version> {
        let range = &request.range;
        let passes = |version: &&Version| passes_filters(version, request);
        if wanted == 0 {
            Vec::new()
        } else if is_backward(request) {
            self.live_backward(range).filter(passes).take(wanted).cloned().collect()
        } else {
            self.live(range).filter(passes).take(wanted).cloned().collect()
        }
    }

    /// Reads at an old revision. The tree's weights count only current keys, so this walks the range.
    fn collect_at(&self, request: &RangeRequest, wanted: usize) -> (Vec<Version>, i64) {
        let range = &request.range;
        let mut found = Vec::new();
        let mut count = 0;
        let backward = is_backward(request) && !range.is_single();
        let walk = if backward {
            self.tree.descend(end_of(range).as_ref())
        } else {
            self.tree.ascend(Some(&TreeKey::from(&range.key)))
        };
        for (_, versions) in walk.take_while(|(key, _)| range.contains(key)) {
            let Some(version) = versions.at(request.revision) else { continue };
            count += 1;
            if found.len() < wanted && passes_filters(version, request) {
                found.push(version.clone());
            }
        }
        (found, count)
    }

    /// True if the compare holds at the snapshot's revision.
    pub(crate) fn holds(&self, compare: &Compare, loaded: &Loaded) -> bool {
        if compare.range.is_single() {
            return holds_for(self.current(&compare.range.key), compare, loaded);
        }
        let mut keys = self.live(&compare.range).peekable();
        if keys.peek().is_none() {
            return holds_for(None, compare, loaded);
        }
        keys.all(|version| holds_for(Some(version), compare, loaded))
    }
}

/// Returns the maximum number of keys in the response.
fn limit_of(request: &RangeRequest) -> usize {
    usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// Returns how many keys to collect before sorting. One key beyond the limit shows whether the result is truncated.
///
/// A sort by anything but the key needs all of them. As in etcd, a sort target with neither an order nor a filter
/// is the exception: the first keys *by key* are taken and only those are sorted.
fn wanted(request: &RangeRequest, limit: usize) -> usize {
    let sorts_all = request.sort_order != SortOrder::None || has_filters(request);
    if request.count_only {
        0
    } else if request.sort_target != SortTarget::Key && sorts_all {
        usize::MAX
    } else {
        limit.saturating_add(1)
    }
}

/// Returns the exclusive start of a descending walk, or `None` to start at the last key.
fn end_of(range: &KeyRange) -> Option<TreeKey> {
    (!range.is_from_key()).then(|| TreeKey::from(&range.end))
}

/// True if a descending walk yields the requested order.
fn is_backward(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key && request.sort_order == SortOrder::Descend
}

fn has_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

fn passes_filters(version: &Version, request: &RangeRequest) -> bool {
    if !has_filters(request) {
        return true;
    }
    let fields = version.content();
    let min = |bound: Revision, value: Revision| bound == 0 || value >= bound;
    let max = |bound: Revision, value: Revision| bound == 0 || value <= bound;
    min(request.min_mod_revision, fields.mod_revision)
        && max(request.max_mod_revision, fields.mod_revision)
        && min(request.min_create_revision, fields.create_revision)
        && max(request.max_create_revision, fields.create_revision)
}

/// Sorts by the target; a target without an order ascends. Ties stay in key order. `Lookup` sorts by value.
fn sort(found: &mut [Version], request: &RangeRequest) {
    let by = |(a, b): (Content<'_>, Content<'_>)| match request.sort_target {
        SortTarget::Key | SortTarget::Value => a.key.cmp(b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
    };
    match (request.sort_target, request.sort_order) {
        (SortTarget::Key, _) => {} // The walk already produced this order.
        (_, SortOrder::Descend) => found.sort_by(|a, b| by((b.content(), a.content()))),
        (_, SortOrder::None | SortOrder::Ascend) => found.sort_by(|a, b| by((a.content(), b.content()))),
    }
}

/// Evaluates a compare for one key. For a missing key, all numeric fields are 0 and every value compare fails.
fn holds_for(version: Option<&Version>, compare: &Compare, loaded: &Loaded) -> bool {
    let content = version.map(Version::content);
    let number = |of: fn(Content<'_>) -> i64| content.map_or(0, of);
    let order = match &compare.target {
        CompareTarget::Version(given) => number(|fields| fields.version).cmp(given),
        CompareTarget::CreateRevision(given) => number(|fields| fields.create_revision).cmp(given),
        CompareTarget::ModRevision(given) => number(|fields| fields.mod_revision).cmp(given),
        CompareTarget::Lease(given) => number(|fields| fields.lease).cmp(given),
        CompareTarget::Value(given) => match version {
            Some(version) => loaded.compare(version, given),
            None => return false,
        },
    };
    match compare.result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}
