//! Stores a snapshot's keys in a persistent ordered map.
//!
//! Clones share their nodes: cloning is O(1), a change copies one path of the tree, and a comparison of two clones
//! skips the nodes they share. A watch cache can therefore publish a snapshot after every change.
//!
//! Dozens of readers each follow one kind of record. Each directory of keys has a tree of its own, so that a reader does
//! not pay for the changes of the other kinds.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::{Arc, LazyLock};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use kv_types::KeyValue;

use crate::snapshot::Change;

/// Keys are copied: inner nodes keep keys after their removal, and a `Bytes` would pin its whole response buffer.
type Directory = OrdMap<Arc<[u8]>, Arc<KeyValue>>;

/// Key-value pairs in ascending key order.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyMap {
    /// No directory is empty.
    directories: OrdMap<Arc<[u8]>, Directory>,
}

/// Returns the start of a key through the slash after its first segment, such as `/job/`, or else the whole key. The
/// directories have the same order as their keys.
fn directory_of(key: &[u8]) -> &[u8] {
    key.iter().skip(1).position(|byte| *byte == b'/').map_or(key, |slash| &key[..slash + 2])
}

fn starting_at(start: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Included(start), Bound::Unbounded)
}

impl FromIterator<Arc<KeyValue>> for KeyMap {
    /// If a key occurs more than once, the last value wins.
    fn from_iter<I: IntoIterator<Item = Arc<KeyValue>>>(kvs: I) -> Self {
        let mut map = Self::default();
        kvs.into_iter().for_each(|kv| map.insert(kv));
        map
    }
}

impl KeyMap {
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Arc<KeyValue>> {
        self.directories.get(directory_of(key))?.get(key)
    }

    pub(crate) fn insert(&mut self, kv: Arc<KeyValue>) {
        let key: Arc<[u8]> = Arc::from(kv.key.as_ref());
        if let Some(directory) = self.directories.get_mut(directory_of(&key)) {
            directory.insert(key, kv);
        } else {
            self.directories.insert(directory_of(&key).into(), Directory::unit(key, kv));
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        let Some(directory) = self.directories.get_mut(directory_of(key)) else { return };
        directory.remove(key);
        if directory.is_empty() {
            self.directories.remove(directory_of(key));
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<KeyValue>> {
        self.directories.values().flat_map(Directory::values)
    }

    /// Iterates over the keys at or after `start`.
    pub(crate) fn from<'a>(&'a self, start: &'a [u8]) -> impl Iterator<Item = &'a Arc<KeyValue>> {
        let directories = self.directories.range::<_, [u8]>(starting_at(directory_of(start)));
        directories
            .flat_map(|(_, directory)| directory.range::<_, [u8]>(starting_at(start)))
            .map(|(_, kv)| kv)
    }

    /// Lists the keys with `prefix` that were added, removed or given another `mod_revision` since `before`, in
    /// ascending order.
    pub(crate) fn differences<'a>(&'a self, before: &'a Self, prefix: &[u8]) -> Vec<Change<'a>> {
        self.changes(before, prefix).collect()
    }

    /// Like [`Self::differences`], as an iterator.
    pub(crate) fn changes<'a>(&'a self, before: &'a Self, prefix: &[u8]) -> impl Iterator<Item = Change<'a>> {
        static EMPTY: LazyLock<Directory> = LazyLock::new(Directory::new);
        let start = directory_of(prefix);
        let is_directory = start.len() > 1 && start.ends_with(b"/");
        let mut pairs = Vec::new();
        if is_directory {
            pairs.push([before, self].map(|map| map.directories.get(start)));
        } else {
            let names: BTreeSet<_> = before.directories.keys().chain(self.directories.keys()).collect();
            pairs.extend(names.into_iter().map(|name| [before, self].map(|map| map.directories.get(name))));
        }
        let items =
            pairs.into_iter().flat_map(|[old, new]| old.unwrap_or(&EMPTY).diff(new.unwrap_or(&EMPTY)));
        let changes = items.map(|item| match item {
            DiffItem::Add(key, new) => (key, None, Some(new)),
            DiffItem::Update { old: (key, old), new: (_, new) } => (key, Some(old), Some(new)),
            DiffItem::Remove(key, old) => (key, Some(old), None),
        });
        changes
            .skip_while(move |(key, ..)| key[..] < *prefix)
            .take_while(move |(key, ..)| key.starts_with(prefix))
            .map(|(_, old, new)| (old, new))
            .filter(|(old, new)| old.map(|kv| kv.mod_revision) != new.map(|kv| kv.mod_revision))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use bytes::Bytes;

    use super::*;

    fn kv(key: String, mod_revision: i64) -> Arc<KeyValue> {
        Arc::new(KeyValue {
            key: key.into(),
            value: Bytes::new(),
            create_revision: 1,
            mod_revision,
            version: 1,
            lease: 0,
        })
    }

    /// A small generator: the test needs variety, not quality.
    fn next(seed: &mut u64) -> u64 {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        *seed >> 33
    }

    fn shape(map: &BTreeMap<Bytes, i64>, prefix: &[u8]) -> Vec<(Bytes, i64)> {
        map.iter().filter(|(key, _)| key.starts_with(prefix)).map(|(key, rev)| (key.clone(), *rev)).collect()
    }

    #[test]
    fn it_is_a_sorted_map_and_knows_what_differs() {
        let mut seed = 7;
        let (mut map, mut model) = (KeyMap::default(), BTreeMap::new());
        let (mut old, mut old_model) = (map.clone(), model.clone());
        for revision in 1..6_000 {
            let key = format!(
                "/{}{:03}",
                ["a/", "b/", "b-c/", "b"][next(&mut seed) as usize % 4],
                next(&mut seed) % 300
            );
            // Grows, then shrinks.
            if next(&mut seed) % 10 < if revision < 3_000 { 7 } else { 2 } {
                map.insert(kv(key.clone(), revision));
                model.insert(Bytes::from(key), revision);
            } else {
                map.remove(&Bytes::from(key.clone()));
                model.remove(key.as_bytes());
            }
            if !next(&mut seed).is_multiple_of(40) {
                continue;
            }
            for prefix in ["", "/a/", "/b/", "/b/1", "/b", "/b1", "/", "/d/"] {
                let prefix = prefix.as_bytes();
                let scanned = map.from(prefix).take_while(|kv| kv.key.starts_with(prefix));
                let scanned: Vec<_> = scanned.map(|kv| (kv.key.clone(), kv.mod_revision)).collect();
                assert_eq!(scanned, shape(&model, prefix));
                let mut rebuilt: BTreeMap<Bytes, i64> = shape(&old_model, prefix).into_iter().collect();
                for (was, is) in map.differences(&old, prefix) {
                    let key = was.or(is).unwrap().key.clone();
                    assert_eq!(rebuilt.get(&key).copied(), was.map(|kv| kv.mod_revision));
                    assert_ne!(was.map(|kv| kv.mod_revision), is.map(|kv| kv.mod_revision));
                    match is {
                        Some(is) => rebuilt.insert(key, is.mod_revision),
                        None => rebuilt.remove(&key),
                    };
                }
                assert_eq!(rebuilt, shape(&model, prefix).into_iter().collect());
            }
            (old, old_model) = (map.clone(), model.clone());
        }
        assert!(map.iter().map(|kv| &kv.key).eq(model.keys()));
    }

    #[test]
    fn a_change_copies_one_leaf() {
        let before: KeyMap = (0..5_000).map(|n| kv(format!("/job/{n:05}"), 1)).collect();
        let mut after = before.clone();
        after.insert(kv("/job/02500".into(), 2));
        after.insert(kv("/job/99999".into(), 3));
        // An entry has a second owner only if its leaf was copied.
        let copied = before.iter().filter(|kv| Arc::strong_count(kv) > 1).count();
        assert!(copied <= 64, "{copied} entries were copied");
        assert_eq!(after.differences(&before, b"/job/").len(), 2);
    }

    #[test]
    fn of_one_key_read_twice_the_last_counts() {
        let map: KeyMap = [kv("/b".into(), 2), kv("/a".into(), 1), kv("/b".into(), 3)].into_iter().collect();
        let read: Vec<_> = map.iter().map(|kv| (kv.key.clone(), kv.mod_revision)).collect();
        assert_eq!(read, [(Bytes::from("/a"), 1), (Bytes::from("/b"), 3)]);
    }

    #[test]
    fn separately_built_maps_are_compared_by_revision() {
        let build = |last| -> KeyMap {
            (0..100).map(|n| kv(format!("/{n:02}"), if n == 99 { last } else { 1 })).collect()
        };
        assert!(build(1).differences(&build(1), b"").is_empty());
        assert_eq!(build(2).differences(&build(1), b"/9").len(), 1);
        assert!(build(2).differences(&build(1), b"/8").is_empty());
    }

    #[test]
    fn snapshots_and_their_iterators_keep_their_auto_traits() {
        fn check<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>(_: T) {}
        let snapshot = crate::snapshot::Snapshot::default();
        check(snapshot.iter());
        check(snapshot.scan(b"/"));
        check(snapshot);
    }
}
