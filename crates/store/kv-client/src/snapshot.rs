//! Holds a consistent copy of some key ranges at one revision. It is cheap to clone, and is the input of planners.

use std::sync::Arc;

use imbl::OrdSet;
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{Event, EventKind, KeyRange, KeyValue, Op, OpReply, RangeRequest, Revision, Txn};

use crate::key_map::KeyMap;
use crate::kv::{Kv, KvError};

/// Copies a key and its value out of the buffer that they arrived in. A record that stays would keep all of that alive.
fn detached(kv: &KeyValue) -> Arc<KeyValue> {
    let mut value = bytes::Bytes::from([&kv.key[..], &kv.value[..]].concat());
    Arc::new(KeyValue { key: value.split_to(kv.key.len()), value, ..*kv })
}

/// The keys of some ranges, all as of one revision.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    revision: Revision,
    covers: Arc<Vec<KeyRange>>,
    /// The ranges of which only the keys in `tracked` are covered.
    partial: Arc<Vec<KeyRange>>,
    /// The covered keys outside `covers`, whether they exist or not.
    tracked: OrdSet<Arc<[u8]>>,
    keys: KeyMap,
}

/// A key's old and new value. The old one is `None` if the key was created, and the new one if it was deleted.
pub type Change<'a> = (Option<&'a Arc<KeyValue>>, Option<&'a Arc<KeyValue>>);

impl Snapshot {
    /// Creates a snapshot from the key-value pairs that were read from the ranges `covers`.
    pub fn new(
        revision: Revision,
        covers: Vec<KeyRange>,
        kvs: impl IntoIterator<Item = Arc<KeyValue>>,
    ) -> Self {
        Self { revision, covers: Arc::new(covers), keys: kvs.into_iter().collect(), ..Self::default() }
    }

    /// Declares the ranges of which the snapshot holds a selection, which [`Self::track`] adds key by key.
    pub fn with_partial(self, ranges: Vec<KeyRange>) -> Self {
        Self { partial: Arc::new(ranges), ..self }
    }

    /// True if `prefix` is one of the ranges of [`Self::with_partial`].
    pub fn is_partial(&self, prefix: &[u8]) -> bool {
        self.partial.iter().any(|range| range.key == prefix)
    }

    /// Covers one more key, so that [`Self::advance`] follows it. `current` is its value at the snapshot's revision, or
    /// `None` if it does not exist. A key that is already covered is left as it is.
    pub fn track(&mut self, key: &[u8], current: Option<Arc<KeyValue>>) {
        if self.covers_key(key) {
            return;
        }
        self.tracked.insert(Arc::from(key));
        if let Some(kv) = current {
            self.keys.insert(detached(&kv));
        }
    }

    /// Forgets a key that [`Self::track`] added. It is unknown afterwards, not absent.
    pub fn untrack(&mut self, key: &[u8]) {
        if self.tracked.contains(key) {
            self.tracked.remove(key);
            self.keys.remove(key);
        }
    }

    /// Reads the ranges at one revision, linearizably.
    pub async fn load(kv: &dyn Kv, ranges: Vec<KeyRange>) -> Result<Self, KvError> {
        let read =
            |range: &KeyRange| Op::Range(RangeRequest { range: range.clone(), ..RangeRequest::default() });
        let txn = |ranges: &[KeyRange]| Txn { success: ranges.iter().map(read).collect(), ..Txn::default() };
        // A nested transaction may have the operations that its parent leaves of the limit.
        let nested = || ranges.chunks(MAX_TXN_OPS / 2).map(|chunk| Op::Txn(txn(chunk))).collect();
        let is_flat = ranges.len() <= MAX_TXN_OPS;
        let reply =
            kv.txn(if is_flat { txn(&ranges) } else { Txn { success: nested(), ..Txn::default() } }).await?;
        let (mut replies, mut kvs) = (reply.value.replies, Vec::new());
        while let Some(reply) = replies.pop() {
            match reply {
                OpReply::Range(range) => kvs.extend(range.kvs),
                OpReply::Txn(inner) => replies.extend(inner.replies),
                OpReply::Put(_) | OpReply::DeleteRange(_) => {}
            }
        }
        Ok(Self::new(reply.revision, ranges, kvs))
    }

    /// Returns the store revision that the snapshot reflects.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the ranges that were read. Of other keys, the snapshot knows only the tracked ones.
    pub fn covers(&self) -> &[KeyRange] {
        &self.covers
    }

    /// True if `key` is within the ranges or tracked, so that its absence from the snapshot means that it does not exist.
    pub fn covers_key(&self, key: &[u8]) -> bool {
        self.covers.iter().any(|range| range.contains(key)) || self.tracked.contains(key)
    }

    /// True if every key with this prefix is within one of the ranges.
    pub fn covers_prefix(&self, prefix: &[u8]) -> bool {
        let end = kv_types::kv::prefix_end(prefix);
        self.covers.iter().any(|range| {
            !range.is_single()
                && range.contains(prefix)
                && (range.is_from_key() || (end.as_ref() != b"\0" && end <= range.end))
        })
    }

    /// Returns a key-value pair, or `None` if the key is absent or outside the ranges.
    pub fn get(&self, key: &[u8]) -> Option<&Arc<KeyValue>> {
        self.keys.get(key)
    }

    /// Iterates over the keys with the prefix, in ascending order.
    pub fn scan<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Arc<KeyValue>> + 'a {
        self.keys.from(prefix).take_while(move |kv| kv.key.starts_with(prefix))
    }

    /// Iterates over all keys, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<KeyValue>> {
        self.keys.iter()
    }

    /// Returns the changes since `before` among the keys with the prefix. If this snapshot was derived from `before` by
    /// [`Snapshot::advance`], the cost is proportional to the changes.
    pub fn differences<'a>(&'a self, before: &'a Self, prefix: &[u8]) -> Vec<Change<'a>> {
        self.keys.differences(&before.keys, prefix)
    }

    /// True if both snapshots have the same keys with the same mod revisions, even if they were taken at different
    /// revisions.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.keys.changes(&other.keys, b"").next().is_none()
    }

    /// Makes the keys that `is_kept` rejects appear absent.
    pub fn filtered(&self, is_kept: impl Fn(&KeyValue) -> bool) -> Self {
        let mut filtered = self.clone();
        self.iter().filter(|kv| !is_kept(kv)).for_each(|kv| filtered.keys.remove(&kv.key));
        filtered
    }

    /// Applies watch events and advances to `revision`. Clones are not affected, and share the unchanged keys.
    pub fn advance(&mut self, revision: Revision, events: &[Event]) {
        for event in events.iter().filter(|event| event.kv.mod_revision > self.revision) {
            if !self.covers_key(&event.kv.key) {
                continue;
            }
            match event.kind {
                EventKind::Put => self.keys.insert(detached(&event.kv)),
                EventKind::Delete => self.keys.remove(&event.kv.key),
            }
        }
        self.revision = self.revision.max(revision);
    }
}
