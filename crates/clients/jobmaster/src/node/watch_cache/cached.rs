//! Holds the records from which a node's views are made.

use std::sync::Arc;

use bytes::Bytes;
use client_runtime::reread::Changed;
use kv_client::{Snapshot, TypedKey};
use kv_types::{Event, EventKind, KeyRange, KeyValue, Revision};
use records::View;
use records::keys::{CopyKey, JobCancelKey, JobKey, JobOwnerKey, PackageKey, PinKey};

/// The shared records as of one revision, and the jobs, packages and pins that were read since.
pub(super) struct Cached {
    /// Stays at revision 0, because a snapshot ignores a record that is older than itself.
    keys: Snapshot,
    revision: Revision,
}

impl Cached {
    pub(crate) fn new(shared: &Snapshot) -> Self {
        let read = [JobKey::PREFIX, JobOwnerKey::PREFIX, JobCancelKey::PREFIX, PinKey::PREFIX];
        let covers = shared.covers().iter().cloned().chain(read.map(KeyRange::prefix)).collect();
        let tracked = [PackageKey::PREFIX, CopyKey::PREFIX].map(KeyRange::prefix).into();
        let keys = Snapshot::new(0, covers, shared.iter().cloned()).with_partial(tracked);
        Self { keys, revision: shared.revision() }
    }

    /// Returns the current view. This is cheap, and successive views share their unchanged keys.
    pub(crate) fn view(&self) -> View {
        let mut snapshot = self.keys.clone();
        snapshot.advance(self.revision, &[]);
        snapshot.into()
    }

    /// Applies all changes to the shared records up to `revision`.
    pub(crate) fn advance(&mut self, revision: Revision, events: &[Event]) {
        self.keys.advance(0, events);
        self.revision = self.revision.max(revision);
    }

    /// Returns the revision at which a key was last written, or 0 if it is not held.
    pub(crate) fn mod_revision(&self, key: &[u8]) -> Revision {
        self.keys.get(key).map_or(0, |kv| kv.mod_revision)
    }

    /// Makes the views know a key of a package. It is absent until it is inserted.
    pub(crate) fn track(&mut self, key: &[u8]) {
        self.keys.track(key, None);
    }

    /// Makes such a key unknown again, so that no reader takes its package for a removed one.
    pub(crate) fn untrack(&mut self, key: &[u8]) {
        self.keys.untrack(key);
    }

    pub(crate) fn apply(&mut self, changed: Vec<Changed>) {
        for (key, found) in changed {
            match found {
                Some(found) => self.insert(found),
                None => self.remove(key),
            }
        }
    }

    pub(crate) fn insert(&mut self, kv: Arc<KeyValue>) {
        self.keys.advance(0, &[Event { kind: EventKind::Put, kv, prev: None }]);
    }

    pub(crate) fn remove(&mut self, key: Bytes) {
        let kv = Arc::new(KeyValue { key, mod_revision: Revision::MAX, ..KeyValue::default() });
        self.keys.advance(0, &[Event { kind: EventKind::Delete, kv, prev: None }]);
    }
}
