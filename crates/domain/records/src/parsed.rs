//! Processes a sequence of views incrementally.
//!
//! [`Changes`] reports which records of a kind changed since the previous view, and [`Parsed`] caches the parsed
//! records. For successive views of a watch cache, the cost is proportional to the changes. For unrelated views, both
//! compare the revision of every key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_client::{RecordError, Snapshot, Stored, TypedKey};
use kv_types::{KeyValue, Revision};

use crate::view::View;

/// The current value of a record, or `None` if it was deleted.
pub type Now<K> = Result<Option<Stored<<K as TypedKey>::Value>>, RecordError>;

/// Tracks which records of one kind changed since the previous call.
pub struct Changes<K> {
    last: Snapshot,
    kind: std::marker::PhantomData<fn() -> K>,
}

impl<K: TypedKey> Default for Changes<K> {
    fn default() -> Self {
        Self { last: Snapshot::default(), kind: std::marker::PhantomData }
    }
}

impl<K: TypedKey> Changes<K> {
    /// Returns the keys that changed since the previous call, with their current records. The first call returns all.
    pub fn since(&mut self, view: &View) -> Vec<(K, Now<K>)> {
        let found = differing::<K>(view, &self.last)
            .filter_map(|(key, now)| {
                let key = K::decode(std::str::from_utf8(&key).ok()?)?;
                Some((key, now.map(|kv| Stored::read(kv)).transpose()))
            })
            .collect();
        self.last = view.snapshot().clone();
        found
    }

    /// Like [`Self::since`], without parsing the records. The flag is true if the key exists.
    pub fn keys_since(&mut self, view: &View) -> Vec<(K, bool)> {
        let found = differing::<K>(view, &self.last)
            .filter_map(|(key, now)| Some((K::decode(std::str::from_utf8(&key).ok()?)?, now.is_some())))
            .collect();
        self.last = view.snapshot().clone();
        found
    }
}

fn differing<'a, K: TypedKey>(
    view: &'a View,
    last: &'a Snapshot,
) -> impl Iterator<Item = (Bytes, Option<&'a Arc<KeyValue>>)> {
    let differences = view.snapshot().differences(last, K::PREFIX.as_bytes());
    differences.into_iter().filter_map(|(was, is)| Some((was.or(is)?.key.clone(), is)))
}

type Shared<K> = Arc<Stored<<K as TypedKey>::Value>>;

/// A cache of the parsed records of one kind, as of the last [`Parsed::update`].
pub struct Parsed<K: TypedKey> {
    changes: Changes<K>,
    records: BTreeMap<Bytes, (K, Shared<K>)>,
    unreadable: BTreeMap<String, RecordError>,
}

impl<K: TypedKey> Default for Parsed<K> {
    fn default() -> Self {
        Self { changes: Changes::default(), records: BTreeMap::new(), unreadable: BTreeMap::new() }
    }
}

impl<K: TypedKey + Clone> Parsed<K> {
    /// Updates the cache to `view` and returns the keys that changed. Unreadable records are listed separately.
    pub fn update(&mut self, view: &View) -> Vec<K> {
        self.update_sharing(view, None)
    }

    /// Like [`Self::update`]. A record that `other` has at the same revision is shared with it, and not parsed again.
    pub(crate) fn update_sharing(&mut self, view: &View, other: Option<&Self>) -> Vec<K> {
        let mut changed = Vec::new();
        for (key, _) in self.changes.keys_since(view) {
            changed.push(key.clone());
            let text = key.encode();
            self.unreadable.remove(&text);
            let read = |kv: &Arc<KeyValue>| match other.and_then(|other| other.records.get(text.as_bytes())) {
                Some((_, record)) if record.mod_revision == kv.mod_revision => Ok(record.clone()),
                _ => Stored::read(kv).map(Arc::new),
            };
            match view.snapshot().get(text.as_bytes()).map(read).transpose() {
                Ok(Some(record)) => {
                    self.records.insert(text.into(), (key, record));
                }
                Ok(None) => {
                    self.records.remove(text.as_bytes());
                }
                Err(error) => {
                    self.records.remove(text.as_bytes());
                    self.unreadable.insert(text, error);
                }
            }
        }
        changed
    }

    /// Iterates over the readable records in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &Shared<K>)> {
        self.records.values().map(|(key, record)| (key, record))
    }

    /// Iterates over the keys of unreadable records, with the error of each.
    pub fn unreadable(&self) -> impl Iterator<Item = (&str, &RecordError)> {
        self.unreadable.iter().map(|(key, error)| (key.as_str(), error))
    }

    /// Returns a record, or `None` if it is absent or unreadable.
    pub fn get(&self, key: &K) -> Option<&Shared<K>> {
        self.records.get(key.encode().as_bytes()).map(|(_, record)| record)
    }
}

/// Returns the revision at which a key was last written, or 0 if it is absent.
pub fn mod_revision<K: TypedKey>(view: &View, key: &K) -> Revision {
    view.snapshot().get(key.encode().as_bytes()).map_or(0, |kv| kv.mod_revision)
}
