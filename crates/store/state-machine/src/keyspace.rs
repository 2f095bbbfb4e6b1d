//! Maintains the multi-version keyspace: writes versions, compacts them, and tracks the hash and memory usage.

use bytes::Bytes;
use kv_types::{LeaseId, Rejection, Revision};

use crate::hash::{Sum, of_version};
use crate::history::{Change, Changes, History};
use crate::journal::{Journal, KeyChanges, Unsaved};
use crate::snapshot::Snapshot;
use crate::tree::Tree;
use crate::tree_key::TreeKey;
use crate::values::{Loaded, Source, Store};
use crate::version::{Content, Version};

/// Estimated memory overhead of an old version or a tombstone, in addition to its key and value.
const VERSION_OVERHEAD: u64 = 160;
/// Estimated memory usage of a retained event.
pub(crate) const EVENT_OVERHEAD: u64 = 96;

/// All keys with their retained versions, and the event history.
pub(crate) struct Keyspace {
    /// The state that reads see. During a write, its tree is ahead of its revision.
    pub(crate) now: Snapshot,
    /// The changes since the compact revision. `sweep` drops older ones incrementally.
    pub(crate) history: History,
    /// True if all compacted versions have been freed.
    swept: bool,
    counters: Counters,
    /// `None` until the first incremental checkpoint begins.
    pub(crate) journal: Option<Journal>,
}

impl Keyspace {
    pub(crate) fn new() -> Self {
        let now = Snapshot { tree: Tree::new(), revision: 1, compact_revision: -1, source: None };
        Self::restore(now, History::default(), Counters::default())
    }

    /// Builds a keyspace from the contents of a checkpoint.
    pub(crate) fn restore(now: Snapshot, history: History, counters: Counters) -> Self {
        Self { now, history, swept: true, counters, journal: None }
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.counters.live_bytes
    }

    pub(crate) fn history_bytes(&self) -> u64 {
        self.counters.history_bytes
    }

    pub(crate) fn hash(&self) -> Sum {
        self.counters.hash
    }

    /// Writes a key's next version as change number `sub` of `revision`. A `value` or `lease` of `None` keeps the
    /// current one. Returns the change, and the key's old and new lease.
    pub(crate) fn put(
        &mut self,
        key: &Bytes,
        value: Option<&[u8]>,
        lease: Option<LeaseId>,
        (revision, sub): (Revision, u32),
        loaded: &Loaded,
    ) -> (Change, [LeaseId; 2]) {
        let Self { now, counters, journal, .. } = self;
        now.tree.alter(&TreeKey::from(key), |tree_key, versions| {
            let before = versions.current().cloned();
            let previous = before.as_ref().map(Version::content);
            let kept = || {
                before
                    .as_ref()
                    .map(|old| if old.is_stored() { loaded.kept(old) } else { old.content().value })
            };
            let next = Content {
                key,
                value: value.or_else(kept).unwrap_or_default(),
                create_revision: previous.map_or(revision, |previous| previous.create_revision),
                mod_revision: revision,
                version: previous.map_or(1, |previous| previous.version + 1),
                lease: lease.or(previous.map(|previous| previous.lease)).unwrap_or_default(),
                sub,
                stored: None,
            };
            let hash = counters.count_version(&next, previous.as_ref());
            let leases = [previous.map_or(0, |previous| previous.lease), next.lease];
            let now = Version::new(&next);
            journal.iter_mut().for_each(|journal| journal.add(&now, hash, next.size()));
            tree_key.move_to(&now);
            versions.push(now.clone());
            (Change { now, before }, leases)
        })
    }

    /// Deletes a key as change number `sub` of `revision`. Returns the change and the key's lease, or `None` if the key
    /// does not exist.
    pub(crate) fn delete(
        &mut self,
        key: &Bytes,
        (revision, sub): (Revision, u32),
    ) -> Option<(Change, LeaseId)> {
        let Self { now, counters, journal, .. } = self;
        let ended = now.tree.modify(&key.into(), |tree_key, versions| {
            let before = versions.current()?.clone();
            let previous = before.content();
            let end = Content { key, mod_revision: revision, sub, ..Content::default() };
            let hash = counters.count_version(&end, Some(&previous));
            let (now, lease) = (Version::new(&end), previous.lease);
            journal.iter_mut().for_each(|journal| journal.add(&now, hash, end.size()));
            tree_key.move_to(&now);
            versions.push(now.clone());
            Some((Change { now, before: Some(before) }, lease))
        });
        ended?
    }

    /// Appends a version or a tombstone that another store wrote, with its own revisions.
    pub(crate) fn insert(&mut self, content: &Content<'_>, store: &mut Store<'_>) -> Change {
        let Self { now, counters, .. } = self;
        now.tree.alter(&TreeKey::from(content.key), |tree_key, versions| {
            let (now, before) = (store(Version::new(content)), versions.current().cloned());
            counters.count_version(content, before.as_ref().map(Version::content).as_ref());
            tree_key.move_to(&now);
            versions.push(now.clone());
            Change { now, before }
        })
    }

    /// Completes a write by making `revision` the current revision.
    pub(crate) fn commit(&mut self, revision: Revision, changes: Changes) {
        self.now.revision = revision;
        self.counters.history_bytes += EVENT_OVERHEAD * changes.len() as u64;
        self.history.push(revision, changes);
    }

    /// Makes everything below `revision` unreadable at once; `sweep` frees the memory.
    pub(crate) fn compact(&mut self, revision: Revision) -> Result<(), Rejection> {
        if revision <= self.now.compact_revision {
            return Err(Rejection::Compacted { compact_revision: self.now.compact_revision() });
        }
        if revision > self.now.revision {
            return Err(Rejection::FutureRevision);
        }
        self.now.compact_revision = revision;
        self.swept = false;
        Ok(())
    }

    /// Frees about `budget` compacted events, and returns true if none remain.
    pub(crate) fn sweep(&mut self, budget: usize) -> bool {
        let mut left = budget;
        while !self.swept {
            if left == 0 {
                return false;
            }
            match self.history.first() {
                Some(first) if first < self.now.compact_revision => {
                    let Some(old) = self.history.pop() else { break };
                    self.counters.history_bytes -= EVENT_OVERHEAD * old.len() as u64;
                    self.sweep_keys(&old);
                    left = left.saturating_sub(old.len());
                }
                _ => {
                    // Keep the compact revision's own versions, but free the ones that they replaced.
                    let at_floor = self.history.from(self.now.compact_revision).next();
                    let at_floor = at_floor.map(|(_, changes)| changes.clone());
                    at_floor.iter().for_each(|changes| self.sweep_keys(changes));
                    self.history.shrink();
                    self.swept = true;
                }
            }
        }
        true
    }

    /// Frees the compacted versions of the keys that `changes` wrote.
    pub(crate) fn sweep_keys(&mut self, changes: &[Change]) {
        let Self { now, counters, journal, .. } = self;
        for change in changes {
            let key = TreeKey::of(&change.now);
            let compact_revision = now.compact_revision;
            let is_empty = now.tree.modify(&key, |_, versions| {
                let dropped = |old: &Version| {
                    counters.history_bytes -= old.content().size() + VERSION_OVERHEAD;
                    journal.iter_mut().for_each(|journal| journal.drop_version(old));
                };
                versions.compact(compact_revision, dropped)
            });
            if is_empty == Some(true) {
                now.tree.remove(&key);
            }
        }
    }

    /// Returns the changes that the next incremental checkpoint has to write.
    pub(crate) fn seal(&mut self) -> KeyChanges {
        self.journal.get_or_insert_default().seal(&self.now, self.counters.hash)
    }

    pub(crate) fn mark_saved(&mut self, source: Source) {
        self.journal.iter_mut().for_each(Journal::mark_saved);
        self.now.source = source;
    }

    pub(crate) fn mark_unsaved(&mut self) {
        self.journal = None;
    }

    pub(crate) fn unsaved(&self) -> Unsaved {
        self.journal.as_ref().map(Journal::unsaved).unwrap_or_default()
    }

    /// Replaces a version in the tree, in the change that wrote it and in the change that superseded it.
    pub(crate) fn evict(&mut self, stored: &Version) {
        let Content { key, mod_revision, sub, .. } = stored.content();
        let next = self.now.tree.modify(&key.into(), |tree_key, versions| {
            let next = versions.replace(stored);
            tree_key.move_to(versions.newest()?);
            let next = next?;
            let sub = versions.written_at(next)?.content().sub;
            Some((next, sub))
        });
        if let Some(change) = self.history.change_mut(mod_revision, sub) {
            change.now = stored.clone();
        }
        if let Some(change) =
            next.flatten().and_then(|(revision, sub)| self.history.change_mut(revision, sub))
        {
            change.before = change.before.as_ref().map(|_| stored.clone());
        }
    }

    /// Returns the revision to compact to so that the history shrinks to `max_bytes`. Returns `None` if it is within
    /// the limit, or if an earlier compaction is still being swept.
    pub(crate) fn compaction_for(&self, max_bytes: u64) -> Option<Revision> {
        if !self.swept || self.counters.history_bytes <= max_bytes {
            return None;
        }
        let mut bytes = self.counters.history_bytes;
        for (revision, changes) in self.history.from(self.now.compact_revision) {
            for change in changes {
                let before =
                    change.before.as_ref().map_or(0, |before| before.content().size() + VERSION_OVERHEAD);
                bytes = bytes.saturating_sub(before + EVENT_OVERHEAD);
            }
            if bytes <= max_bytes {
                return Some((revision + 1).min(self.now.revision));
            }
        }
        Some(self.now.revision)
    }
}

/// The sizes and the hash of a keyspace, updated with every write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) live_bytes: u64,
    pub(crate) history_bytes: u64,
    pub(crate) hash: Sum,
}

impl Counters {
    /// Accounts for a key's new version, and moves the previous one from the live bytes to the history bytes.
    /// Returns the new version's hash.
    pub(crate) fn count_version(&mut self, now: &Content<'_>, before: Option<&Content<'_>>) -> u64 {
        let hash = of_version(now);
        if now.is_live() {
            self.live_bytes += now.size();
            self.hash.add(hash);
        } else {
            self.history_bytes += now.size() + VERSION_OVERHEAD;
        }
        if let Some(before) = before {
            self.live_bytes -= before.size();
            self.history_bytes += before.size() + VERSION_OVERHEAD;
            self.hash.remove(of_version(before));
        }
        hash
    }
}
